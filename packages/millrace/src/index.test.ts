import { deepStrictEqual, ok } from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { test } from 'node:test'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import { inDirectory } from './test-support/harness/directories.ts'

const SOURCE: string = pathToFileURL(join(import.meta.dirname, '/')).href

test('importing millrace and opening a store loads no foreign packages, no test code, no gRPC and no tiered storage', () =>
  inDirectory(async (directory) => {
    const program = `
      import { registerHooks } from 'node:module'
      const loaded = []
      registerHooks({ load: (url, context, next) => { loaded.push(url); return next(url, context) } })
      const { open } = await import(${JSON.stringify(`${SOURCE}index.ts`)})
      const store = await open(${JSON.stringify(join(directory, 'data'))})
      await store.stream('demo/first', { key: null }).write('event')
      await store.close()
      console.log(JSON.stringify(loaded))`
    const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program])
    const loaded = (JSON.parse(stdout) as string[]).filter((url) => !url.startsWith('node:'))
    ok(loaded.length > 10)
    const layers = ['base', 'admission', 'protocol', 'segment-store', 'client', 'controller', 'server']
    const foreign = loaded.filter((url) => {
      const path = url.startsWith(SOURCE) ? url.slice(SOURCE.length) : undefined
      return path === undefined || (path.includes('/') && !layers.includes(path.split('/')[0] ?? ''))
    })
    deepStrictEqual(foreign, [])
    deepStrictEqual(
      loaded.filter((url) => /grpc|\/gen\/|\/http\.ts|logger|\/archive\/|\/objects\//.test(url)),
      [],
    )
  }))

test('a server that uses no schemas loads neither the registry, nor a format, nor its library', () =>
  inDirectory(async (directory) => {
    const program = `
      import { registerHooks } from 'node:module'
      const loaded = []
      registerHooks({ load: (url, context, next) => { loaded.push(url); return next(url, context) } })
      const { nodeHost, startServer } = await import(${JSON.stringify(`${SOURCE}server/index.ts`)})
      const address = { host: '127.0.0.1', port: 0 }
      const listen = { controller: address, segmentStore: address, http: { address, origins: [] } }
      const server = await startServer({ host: nodeHost(), data: ${JSON.stringify(join(directory, 'data'))}, listen })
      const post = async (path, body) => {
        const request = { method: 'POST', headers: { 'content-type': 'application/json' }, body }
        const response = await fetch('http://127.0.0.1:' + server.httpAddress.port + path, request)
        if (!response.ok) throw new Error(await response.text())
      }
      await post('/api/topics/default/orders/partitions/0/records', '{"value":1}')
      await post('/api/streams/default/orders/events', '2')
      await server.close()
      console.log(JSON.stringify(loaded))`
    const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program])
    const loaded = JSON.parse(stdout) as string[]
    ok(loaded.some((url) => url.endsWith('/broker/partition/partition.ts')))
    deepStrictEqual(
      loaded.filter((url) =>
        /\/src\/(schemas\/|controller\/registry\/(?!lazy|head-key))|\/node_modules\/avsc\//.test(url),
      ),
      [],
    )
  }))
