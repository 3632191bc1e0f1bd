import { deepStrictEqual, equal, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { identityOf, identityOfToken, parseUsers, type User } from '../../access/users.ts'
import { FULL_ACCESS, parseAccessList } from './access-list.ts'
import { creation } from './call-rights.ts'
import { isAllowed, permissionOnAnySpelling } from './identity.ts'

const SHOP = 'prn::/scope:shop'

function userWith(access: string, ...acls: string[]): User {
  const entries = [access, ...acls.map((acl) => `prn::acl=shop/${acl}`)]
  return parseUsers(`alice:$none:${entries.join(';')}`, 'users').byName.get('alice')!
}

test('kafka acls: the wildcard covers only the topics of its scope that no NONE entry denies', () => {
  const alice = identityOf(userWith(`${SHOP}/stream:cards,NONE`, 'ALLOW/ALL/TOPIC/LITERAL/*'))
  deepStrictEqual([alice.permissionOn(`${SHOP}/stream:a`), alice.permissionOn(SHOP)], ['update', 'describe'])
  for (const rest of [
    '/stream:cards',
    '/stream:_internal',
    '/reader-group:a',
    '/key-value-table:a',
    '2',
    '2/stream:a',
  ])
    equal(alice.permissionOn(SHOP + rest), undefined, rest)
  deepStrictEqual(
    ['a', 'cards', '_MARKa', '_RGa', 'a_kvtable'].filter((stream) =>
      isAllowed(alice, creation({ scope: 'shop', stream })),
    ),
    ['a'],
  )
})

test("kafka acls: a token has its owner's ACLs only within its own grants", () => {
  const owner = userWith('', 'ALLOW/ALL/TOPIC/LITERAL/a_b')
  const rights = [FULL_ACCESS, parseAccessList('prn::*,READ')].map((access) => {
    const token = identityOfToken({ name: 'alice/t', key: { digest: '', untilMs: undefined }, access }, owner)
    const has = ['a_b', 'a.b'].map((spelling) => token.permissionOn(`${SHOP}/stream:a.b`, spelling))
    return [...has, isAllowed(token, creation({ scope: 'shop', stream: 'a.b' }, 'a_b'))]
  })
  deepStrictEqual(rights, [
    ['update', undefined, true],
    ['read', undefined, false],
  ])
})

test('kafka acls: an ACL with a dot gives nothing where the spelling is unknown', () => {
  const alice = identityOf(userWith('', 'ALLOW/READ/TOPIC/PREFIXED/pay.', 'ALLOW/WRITE/TOPIC/PREFIXED/pay'))
  equal(permissionOnAnySpelling(alice, `${SHOP}/stream:pay.x`), 'write')
})

test('kafka acls: a group prefix with a dot covers no reader group, because those keep no spelling', () => {
  const alice = identityOf(userWith('', 'ALLOW/ALL/GROUP/PREFIXED/my.', 'ALLOW/READ/GROUP/PREFIXED/my'))
  deepStrictEqual(
    [undefined, 'my_r', 'my.r'].map((id) => alice.permissionOn(`${SHOP}/reader-group:my.r`, id)),
    ['read', 'read', 'update'],
  )
})

test('kafka acls: a users file with an ACL that cannot be enforced is invalid', () => {
  for (const acl of ['DENY/READ/TOPIC/LITERAL/a', 'DENY/ALL/GROUP/LITERAL/%', 'DENY/ALL/GROUP/LITERAL/a/b'])
    throws(() => userWith('', acl), /line 1: Kafka ACL 1 is invalid/)
})
