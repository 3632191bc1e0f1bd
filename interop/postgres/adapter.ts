/** `node interop/postgres/adapter.ts [PATTERN...]`: `@millrace/postgres` against PostgreSQL and PgBouncer. */
import { endOnSignals } from '../../scripts/harness/child.ts'
import { casesOf, choose, runSuite } from '../suite.ts'
import { ACCESS } from './adapter/access.ts'
import { CONNECTIONS } from './adapter/connections.ts'
import { DURABILITY } from './adapter/durability.ts'
import { withFixture } from './adapter/fixture.ts'
import { NODE } from './adapter/node.ts'
import { TABLE } from './adapter/table.ts'

endOnSignals()
await runSuite(choose(casesOf({ ...TABLE, ...ACCESS, ...DURABILITY, ...CONNECTIONS, ...NODE }, withFixture)))
