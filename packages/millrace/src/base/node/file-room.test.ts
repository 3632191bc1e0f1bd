import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { EventEmitter } from 'node:events'
import type { Socket } from 'node:net'
import { test, type TestContext } from 'node:test'
import { noteKnown, noteStranger } from './file-room.ts'

const PROGRAM = `
  const { closeSync, openSync } = await import('node:fs')
  const { nodeHost } = await import(process.argv[1])
  const { disk, network } = nodeHost()
  const listener = await network.listen({ host: '127.0.0.1', port: 0 }, (connection) => {
    connection.start({ data() {}, closed() {} })
    if (process.argv[3] === 'known') connection.setKnown()
    connection.write(Buffer.from('accepted'))
  })
  const connect = async () => {
    const connection = await network.connect(listener.address)
    const answer = new Promise((done) => connection.start({ data: (chunk) => done(String(chunk)), closed: () => done('refused') }))
    console.log(await answer)
  }
  for (let i = 0; i < 4; i++) await connect()
  const others = []
  try {
    for (;;) others.push(openSync('/dev/null'))
  } catch (error) {
    console.log(error.code)
  }
  const file = await disk.open(process.argv[2], 'create')
  await file.writeDurable([Buffer.from('event')], 0)
  console.log('written')
  // Both ends of the next connection are in this process.
  for (const other of others.splice(0, 2)) closeSync(other)
  await connect()
  for (const other of others) closeSync(other)
  await connect()
  process.exit()`

const AUDIT = `
  const { openSync, readFileSync } = await import('node:fs')
  const { reserveFiles } = await import(process.argv[1])
  const { auditFile } = await import(process.argv[2])
  const { stdout } = process
  reserveFiles()
  try {
    for (;;) openSync('/dev/null')
  } catch {}
  await auditFile(process.argv[3]).write([{ call: 'sealStream' }])
  stdout.write(readFileSync(process.argv[3]))`

const USERS = `
  const { EventEmitter } = await import('node:events')
  const { noteKnown, noteStranger } = await import(process.argv[1])
  let port = 0
  const connect = (user) => {
    const socket = Object.assign(new EventEmitter(), { localPort: 1, remoteAddress: 'a', remotePort: ++port, destroy() {} })
    noteStranger(socket)
    return noteKnown(socket, user) ? socket : undefined
  }
  const connectAll = (user) => {
    const open = []
    for (let socket = connect(user); socket !== undefined; socket = connect(user)) open.push(socket)
    return open
  }
  const greedy = connectAll('greedy')
  console.log(greedy.length, connectAll('modest').length)
  for (const socket of greedy) socket.emit('close')
  console.log(connectAll('greedy').length > 0.6 * greedy.length)`

test('the first user who connects does not make the server ask for the names of all connected addresses', (t) => {
  const report: { excludeNetwork?: boolean; getReport: () => object } = process.report
  const asksForNames: boolean[] = []
  t.mock.method(report, 'getReport', () => {
    asksForNames.push(report.excludeNetwork !== true)
    return {}
  })
  const socket = Object.assign(new EventEmitter(), { localPort: 1, remoteAddress: 'a', remotePort: 1 })
  noteStranger(socket as unknown as Socket)
  noteKnown(socket as unknown as Socket, 'user')
  deepStrictEqual(asksForNames, [false])
  strictEqual(report.excludeNetwork, false)
})

if (existsSync('/bin/sh')) {
  const before = 'accepted, accepted, accepted, accepted, EMFILE, written'
  const runWithFewFiles = (program: string, ...parameters: string[]): string => {
    const command = ['-c', 'ulimit -n 200 && exec "$0" "$@"', process.execPath, '--input-type=module', '-e']
    const { stdout, stderr } = spawnSync('sh', [...command, program, ...parameters], { encoding: 'utf8' })
    return stdout.trim().replaceAll('\n', ', ') + stderr
  }
  const urlOf = (module: string): string => new URL(module, import.meta.url).href
  const newPath = (t: TestContext): string => {
    const directory = mkdtempSync(join(tmpdir(), 'millrace-files-'))
    t.after(() => rmSync(directory, { recursive: true }))
    return join(directory, 'file')
  }
  const connectWhileFull = (t: TestContext, client: 'known' | 'stranger'): string =>
    runWithFewFiles(PROGRAM, urlOf('host.ts'), newPath(t), client)

  test('the audit log is written with as many files open as allowed', (t) => {
    const modules = ['file-room.ts', '../../server/audit-log.ts'].map(urlOf)
    strictEqual(runWithFewFiles(AUDIT, ...modules, newPath(t)), '{"call":"sealStream"}')
  })

  test('a user who opens all the connections they can leaves some to others', () => {
    strictEqual(runWithFewFiles(USERS, urlOf('file-room.ts')), '102 26, true')
  })

  test('with as many files open as allowed the disk can still open some, and connections are refused', (t) => {
    strictEqual(connectWhileFull(t, 'known'), `${before}, refused, accepted`)
  })

  test('the connection of a stranger is closed for another one when there are no more files', (t) => {
    strictEqual(connectWhileFull(t, 'stranger'), `${before}, accepted, accepted`)
  })
}

test('a connection from the same port to another address of the server is another one', () => {
  const socketAt = (localAddress: string): Socket =>
    Object.assign(new EventEmitter(), {
      localAddress,
      localPort: 1,
      remoteAddress: 'a',
      remotePort: 2,
    }) as Socket
  const [first, second] = [socketAt('one'), socketAt('other')]
  for (const socket of [first, second]) noteStranger(socket)
  second.emit('close')
  noteKnown(first, 'ann')
  strictEqual(
    first.listenerCount('close'),
    2,
    'It was still known as that of a stranger, and counts for its user now',
  )
  first.emit('close')
})
