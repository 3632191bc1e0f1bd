import { deepEqual, equal, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { accountOf } from '../protocol/access/identity.ts'
import { identityOfToken, parseUsers } from './users.ts'

const HASH = `$scrypt$ln=1,r=1,p=1$${'s'.repeat(22)}$${'h'.repeat(43)}`

test('a line is a name, a hash and an access list', () => {
  const text = `# people\r\nalice:${HASH}:prn::/scope:shop/stream:orders,READ;prn::*,NONE;\r\n\nbob:${HASH}\ncarol:${HASH}:`
  const { byName } = parseUsers(text, 'users')
  deepEqual([...byName.keys()], ['alice', 'bob', 'carol'])
  deepEqual(byName.get('alice')?.access, [
    { pattern: 'prn::/scope:shop/stream:orders', permission: 'read' },
    { pattern: 'prn::*', permission: undefined },
  ])
  deepEqual(byName.get('bob')?.access, [])
})

test('a wrong line is named, and nothing is shown that could be a hash', () => {
  const good = `alice:${HASH}:prn::*,READ`
  const lines: readonly (readonly [line: string, problem: RegExp])[] = [
    ['alice', /line is name:hash:access list/],
    [HASH, /line is name:hash:access list/],
    [`${HASH}:prn::*,READ`, /no hash of a password/],
    [`bob:secret:prn::*,READ`, /no hash of a password/],
    [`:${HASH}:prn::*,READ`, /name is missing/],
    [`bob:${HASH}:prn::*,READ;prn::*,WRITE`, /entry 2 of the access list/],
    [`bob:${HASH}:bob:${HASH}:prn::*,READ`, /entry 1 of the access list/],
    [`backup:$token$${'h'.repeat(43)}:prn::*,READ`, /named after its owner, such as alice\/backup/],
    [`billing:$group:prn::*,READ`, /a group is @billing/],
    [`alice:${HASH}:`, /alice has line 2 already/],
  ]
  for (const [line, problem] of lines)
    throws(
      () => parseUsers(`\n${good}\n${line}\n`, '/srv/users'),
      ({ message }: Error) => {
        equal(message.startsWith('/srv/users, line 3: '), true, message)
        equal(/\$|hhh|secret/.test(message), false, message)
        return problem.test(message)
      },
    )
})

test('a token has no share of the server besides that of its owner', () => {
  const { byName, tokens } = parseUsers(`eve:${HASH}\neve/app:$token$${'h'.repeat(43)}:prn::*,READ`, 'users')
  const [token] = tokens.values()
  equal(accountOf(identityOfToken(token!, byName.get('eve')!)), 'eve')
})
