/** Users and OIDC groups: their list, and the page of one with its grants and tokens. */
import { useGet, useMay, useSession } from '../../api/hooks.ts'
import type { Grant, Listed, TokenInfo, UserInfo } from '../../api/types.ts'
import {
  Badge,
  Card,
  type Column,
  CursorTable,
  Empty,
  format,
  Loaded,
  Notice,
  Opener,
  Page,
  PagedTable,
  useParam,
} from '../../ui/index.ts'
import { AddGrant, AddToken, AddUser, pathOf, Remove, SetPassword } from './dialogs.tsx'

const LOGINS: Readonly<Record<UserInfo['login'], string>> = {
  password: 'Password',
  certificate: 'Client certificate',
  oidc: 'OIDC group',
  none: 'No password yet',
}
const GRANTS_SHOWN = 3

const showGrant = ({ permission, resource }: Grant) => `${permission} ${resource}`

/** Such a user is a certificate's subject, like `CN=app`, and can have neither a password nor tokens. */
const isSubject = ({ login, name }: UserInfo) => login === 'certificate' && name.includes('=')

function summaryOf(texts: readonly string[]): string {
  const more = texts.length - GRANTS_SHOWN
  return texts.slice(0, GRANTS_SHOWN).join(', ') + (more > 0 ? ` and ${more} more` : '') || '–'
}

const COLUMNS: readonly Column<UserInfo>[] = [
  { label: 'Name', cell: ({ name }) => <a href={`#/${pathOf(name)}`}>{name}</a> },
  {
    label: 'Login',
    cell: (user) => (
      <div className="row">
        <Badges user={user} />
      </div>
    ),
  },
  {
    label: 'Permissions',
    wide: true,
    cell: ({ grants, acls }) => summaryOf([...grants.map(showGrant), ...acls]),
  },
  { label: 'Tokens', numeric: true, wide: true, cell: ({ tokens }) => tokens.length },
]

export function UsersPage({ name }: { name: string | undefined }) {
  if (useSession().data?.requiresLogin) return name === undefined ? <List /> : <User name={name} />
  return (
    <Page title="Users">
      <Card>
        <Empty title="Authentication is off">
          <p>
            Everybody may do everything. To add the first user, start the server with{' '}
            <code>--admin-password-file</code>.
          </p>
        </Empty>
      </Card>
    </Page>
  )
}

function List() {
  const [after] = useParam('after', '')
  const list = useGet<Listed<UserInfo>>('users', { after, limit: 50 }, { everyMs: 10_000, keep: true })
  const actions = list.isSuccess && (
    <>
      <Opener label="Add OIDC group">{(close) => <AddGrant onClose={close} />}</Opener>
      <Opener label="Add user" kind="primary">
        {(close) => <AddUser onClose={close} />}
      </Opener>
    </>
  )
  return (
    <Page title="Users" actions={actions}>
      <Card>
        <CursorTable list={list} label="Users" columns={COLUMNS} rowKey={({ name }) => name} />
      </Card>
    </Page>
  )
}

function Badges({ user }: { user: UserInfo }) {
  return (
    <>
      <Badge tone={user.login === 'none' ? 'warning' : 'neutral'}>{LOGINS[user.login]}</Badge>
      {user.scram && <Badge>SCRAM</Badge>}
      {user.static && <Badge>Static</Badge>}
      {user.administrator && <Badge tone="good">Administrator</Badge>}
    </>
  )
}

function User({ name }: { name: string }) {
  const query = useGet<UserInfo>(pathOf(name), {}, { everyMs: 10_000 })
  const user = query.data
  const isAdministrator = useMay('*').update
  const isSelf = useSession().data?.user === name
  const mayEdit = isAdministrator && user?.static === false
  const actions = user?.static === false && (
    <>
      {(mayEdit ? user.login !== 'oidc' && !isSubject(user) : user.login === 'password') && (
        <Opener label="Set password">
          {(close) => (
            <SetPassword user={user} needsOld={isSelf && user.login === 'password'} onClose={close} />
          )}
        </Opener>
      )}
      {mayEdit && (
        <Remove action="Remove" what={name} path={pathOf(name)} confirm={name} next="#/users">
          Its grants and tokens are removed too, and its clients are refused at once. Streams stay as they
          are.
        </Remove>
      )}
    </>
  )
  return (
    <Page
      title={name}
      parent={isAdministrator ? { label: 'Users', href: '#/users' } : undefined}
      badges={user && <Badges user={user} />}
      actions={actions}
    >
      <Loaded query={query}>
        {(loaded) => (
          <>
            {loaded.static && (
              <Notice>This entry comes from the server's file of static users. Change it there.</Notice>
            )}
            <Grants user={loaded} mayEdit={mayEdit} />
            {loaded.acls.length > 0 && (
              <Card title="Kafka ACLs" note="Change them with Kafka's tools.">
                <PagedTable
                  label="Kafka ACLs"
                  columns={[{ label: 'ACL', cell: String }]}
                  rows={loaded.acls}
                  rowKey={String}
                />
              </Card>
            )}
            {loaded.login !== 'oidc' && !isSubject(loaded) && <Tokens user={loaded} mayEdit={mayEdit} />}
          </>
        )}
      </Loaded>
    </Page>
  )
}

interface PartProps {
  user: UserInfo
  mayEdit: boolean
}

function Grants({ user: { name, grants }, mayEdit }: PartProps) {
  const columns: Column<Grant>[] = [
    { label: 'Resource', cell: ({ resource }) => resource },
    {
      label: 'Permission',
      cell: ({ permission }) => (permission === 'none' ? <Badge tone="bad">Denied</Badge> : permission),
    },
  ]
  const revoke = (grant: Grant) => (
    <Remove action="Revoke" what={showGrant(grant)} path={`${pathOf(name)}/grants`} json={grant}>
      The change also applies to the open connections and the tokens of {name}.
    </Remove>
  )
  if (mayEdit) columns.push({ label: 'Actions', numeric: true, cell: revoke })
  const actions = mayEdit && (
    <Opener label="Add grant">{(close) => <AddGrant name={name} onClose={close} />}</Opener>
  )
  return (
    <Card title="Grants" actions={actions}>
      <PagedTable
        label="Grants"
        columns={columns}
        rows={grants}
        rowKey={showGrant}
        empty={<Empty title="No grants" />}
      />
    </Card>
  )
}

function Tokens({ user: { name: owner, tokens }, mayEdit }: PartProps) {
  const shortName = ({ name }: TokenInfo) => name.slice(owner.length + 1)
  const columns: Column<TokenInfo>[] = [
    { label: 'Token', cell: shortName },
    {
      label: 'Limited to',
      wide: true,
      cell: ({ grants }) => summaryOf(grants.map(showGrant)).replace(/^update \*$/, "The user's permissions"),
    },
    { label: 'Expires', cell: ({ until }) => (until === undefined ? 'Never' : format.time(until)) },
  ]
  const remove = (token: TokenInfo) => (
    <Remove
      action="Remove"
      what={token.name}
      path={`${pathOf(owner)}/tokens/${encodeURIComponent(shortName(token))}`}
    >
      Clients that use this token are refused at once.
    </Remove>
  )
  if (mayEdit) columns.push({ label: 'Actions', numeric: true, cell: remove })
  return (
    <Card title="API tokens" actions={mayEdit && <AddToken owner={owner} />}>
      <PagedTable
        label="API tokens"
        columns={columns}
        rows={tokens}
        rowKey={shortName}
        empty={<Empty title="No tokens" />}
      />
    </Card>
  )
}
