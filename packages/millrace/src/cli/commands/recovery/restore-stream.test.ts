import { deepStrictEqual, match, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { millrace, serveProcess } from '../../../testing/harness/command-line.ts'
import { inDirectory } from '../../../testing/harness/directories.ts'

async function run(line: string, status = 0, input = ''): Promise<string> {
  const { stdout, stderr, ...outcome } = await millrace(line.split(' '), { input })
  strictEqual(outcome.status, status, `${line}: ${stderr}`)
  return status === 0 ? stdout : stderr
}

test('stream restore: a protected topic is unprotected, deleted, and restored from a backup', () =>
  inDirectory(async (root) => {
    const { server, ready } = await serveProcess(`${root}/live`, [
      '--archive',
      `${root}/archive`,
      '--http-port',
      '0',
    ])
    await using _live = server
    const live = (line: string, status = 0, input = '') =>
      run(`${line} --server ${ready.controller}`, status, input)
    const url = `${ready.http}/api/streams/shop/orders`
    const policy = async () => ((await (await fetch(url)).json()) as { policy: object }).policy
    await live(
      'stream create shop/orders --partitions 1 --protect --retain-for 90500ms --retain-bytes 1000001 --archive-after 0',
    )
    await live('write shop/orders', 0, '"tea"\n')
    const before = await policy()
    await run(`backup ${root}/backups --data ${root}/live`)

    match(await live('stream describe shop/orders'), /protected +against/)
    for (const line of [
      'stream delete shop/orders',
      'stream seal shop/orders',
      'scope delete shop --recursive',
    ])
      match(await live(`${line} --yes`, 1), /is protected/)
    for (const target of [
      url,
      `${ready.http}/api/scopes/shop?recursive=true`,
      `${ready.http}/v1/scopes/shop/streams/orders`,
    ])
      strictEqual((await fetch(target, { method: 'DELETE' })).status, 409, target)
    match(await live('stream delete shop/orders --yes', 1), /delete stream.*update shop\/orders --no-protect/)
    await live('stream update shop/orders --no-protect')
    await live('stream delete shop/orders --yes')
    match(await live('stream undelete shop/orders', 2), /stream restore shop\/orders --from rescue/)

    await run(`restore ${root}/backups --data ${root}/rescue --archive ${root}/rescue-archive`)
    const rescue = await serveProcess(`${root}/rescue`, ['--rescue'])
    await using _rescue = rescue.server
    await live(`site add rescue ${rescue.ready.controller}`)
    await live('stream restore shop/other --from rescue', 4)
    const output = await live('stream restore shop/orders --from rescue')
    await live('write shop/orders', 0, '"milk"\n')
    strictEqual(await live('read shop/orders'), '"tea"\n"milk"\n')
    await live(/millrace (stream update .*)/.exec(output)![1]!)
    deepStrictEqual(await policy(), before)
    match(await live('stream restore shop/orders --from rescue'), /already restored from rescue\.\n$/)
    await live('site remove rescue')
    await run(`write shop/orders --server ${rescue.ready.controller}`, 0, '"not fenced"\n')
  }))
