import { deepStrictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { ControllerError } from '../../protocol/controller/service.ts'
import { parseControllerUri } from './controller-client.ts'

test('controller uri: a URI names one or several controllers', () => {
  const addresses = [
    { host: 'a', port: 1 },
    { host: '::1', port: 2 },
  ]
  deepStrictEqual(parseControllerUri('tcp://127.0.0.1:9090').addresses, [{ host: '127.0.0.1', port: 9090 }])
  deepStrictEqual(parseControllerUri('TCP://a:1,[::1]:2/'), { addresses, isSecure: false })
  for (const scheme of ['tls', 'ssl', 'pravegas'])
    deepStrictEqual(parseControllerUri(`${scheme}://a:1,[::1]:2`), { addresses, isSecure: true })
})

test('controller uri: any other URI is rejected by name', () => {
  for (const uri of [
    'localhost:9090',
    'tcp://',
    'tcp://host',
    'tcp://a:0',
    'tcp://a:1,',
    'http://a:1',
    'pravega://a:1',
  ]) {
    throws(
      () => parseControllerUri(uri),
      (error) =>
        error instanceof ControllerError && error.code === 'invalid-argument' && error.message.includes(uri),
    )
  }
})
