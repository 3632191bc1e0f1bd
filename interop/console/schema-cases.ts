/** The case of the pages for schemas. */
import { deepStrictEqual, equal, rejects } from 'node:assert/strict'
import { codecs } from 'millrace'
import type { Scene } from './cases.ts'

const review = (...fields: object[]): string =>
  JSON.stringify({ type: 'record', name: 'Review', fields: [{ name: 'product', type: 'string' }, ...fields] })
const PROTO = 'syntax = "proto3"; message Parcel { string carrier = 1; }'
const framed = (id: number, ...payload: number[]): Buffer => Buffer.from([0, 0, 0, 0, id, ...payload])
const KETTLE = [...Buffer.from('kettle')]

export const SCHEMAS: Readonly<Record<string, (scene: Scene) => Promise<void>>> = {
  async 'schemas: versions are compared, events are decoded, and validation is changed'({ tab, store, api }) {
    const register = async (subject: string, json: object): Promise<number> =>
      ((await api('POST', `../registry/feedback/subjects/${subject}/versions`, json)) as { id: number }).id
    const reviews = store.stream('feedback/reviews', { key: null, codec: codecs.bytes })
    await reviews.create({ scaling: { segments: 1 } })
    const first = await register('reviews-value', { schema: review({ name: 'stars', type: 'int' }) })
    const second = await register('reviews-value', {
      schema: review({ name: 'stars', type: 'long' }, { name: 'text', type: 'string', default: '' }),
    })
    const parcel = await register('types%2Fparcel.proto', { schemaType: 'PROTOBUF', schema: PROTO })
    const json = await register('numbers', { schemaType: 'JSON', schema: '{}' })
    await reviews.writeAll([
      framed(first, 12, ...KETTLE, 8),
      // It is longer than a row holds: 0xc0 0x3e is a length of 4,000.
      framed(second, 12, ...KETTLE, 10, 0xc0, 0x3e, ...Buffer.from('Very hot. '.repeat(400))),
      framed(parcel, 0, 10, 4, ...Buffer.from('post')),
      framed(json, ...Buffer.from('[9007199254740993]')),
      framed(99, 1, 2, 3),
    ])

    await tab.go('schemas?scope=feedback')
    await tab.logIn('ada')
    await tab.see('reviews-value', 'Avro', 'Protobuf')
    await tab.audit('subjects')
    await tab.click('types/parcel.proto', 'link')
    await tab.see('string carrier = 1;', '1 version')

    const changed = async (tag: string): Promise<string[]> =>
      (await tab.page.locator(`pre ${tag}`).allInnerTexts()).map((line) => line.replaceAll(/\s/g, ''))
    await tab.go('streams/feedback/reviews/schema', 'BACKWARD', '2 versions', '6 lines added, 1 removed')
    deepStrictEqual(await changed('del'), ['-"type":"int",'])
    deepStrictEqual((await changed('ins')).slice(0, 4), ['+"type":"long",', '+},', '+{', '+"type":"string",'])
    await tab.audit('schema')
    await tab.page.getByLabel('Version', { exact: true }).selectOption('1')
    await tab.page.locator('pre ins').first().waitFor({ state: 'detached' })
    await tab.see('"type": "int"')

    await tab.click('Change validation')
    await tab.click('Full', 'radio')
    await tab.audit('validation')
    await tab.submit('Save')
    await tab.see('Full. A new event must fit a version')
    await rejects(reviews.write(framed(first, 1)), { code: 'invalid-value' })

    await tab.click('Events', 'link')
    await tab.see(
      '{"product":"kettle","stars":4}',
      '{"carrier":"post"}',
      '[9007199254740993]',
      '00 00 00 00 63 01 02 03',
    )
    await tab.audit('decoded-events')
    await tab.page.getByRole('row', { name: /KiB/ }).getByRole('button').click()
    await tab.see('"text": "Very hot.', 'Schema id')
    await tab.audit('decoded-event')
    await tab.click('Hex', 'radio')
    await tab.see('0000  00 00 00 00')
    await tab.click('Close')
    await tab.fill({ Filter: '/stars=5' })
    await tab.see('1 of 5 events matched')

    // A request that the page sends during the logout gets 401.
    tab.expected = /status of 40[14]/
    await tab.click('Log out')
    await tab.go('streams/shop/orders/schema')
    await tab.logIn('ben')
    tab.expected = /status of 404/
    await tab.see('No versions', 'BACKWARD', 'Off. Any event')
    equal(await tab.page.getByRole('button', { name: 'Change validation' }).count(), 0)
  },
}
