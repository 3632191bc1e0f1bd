/**
 * `node interop/http/run.ts [--as nobody|admin|reader] [--examples N] [--paths REGEX] [--seed N]`: runs schemathesis
 * against a real server, once without authentication, once as an administrator and once as a user who may only read.
 */
import { deepStrictEqual } from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { Child, endOnSignals } from '../../scripts/harness/child.ts'
import { runMillrace, ServerProcess, withDirectory } from '../server.ts'
import { runSuite } from '../suite.ts'
import { needSchemathesis, SCHEMATHESIS } from './schemathesis.ts'

const RUN_MS_MAX = 1_200_000
/** Only a Kafka client can create the groups and transactions that these operations act on. */
const NEEDS_KAFKA_CLIENT = /\{(groupId|transactionalId)\}/
const CHECKS = [
  'not_a_server_error',
  'status_code_conformance',
  'content_type_conformance',
  'response_headers_conformance',
  'response_schema_conformance',
]

const { values: options } = parseArgs({
  options: {
    as: { type: 'string', multiple: true, default: ['nobody', 'admin', 'reader'] },
    examples: { type: 'string', default: '35' },
    paths: { type: 'string', default: '^/' },
    seed: { type: 'string' },
  },
})

/** Returns `name:password`. */
function addUser(data: string, name: string, permission: string): string {
  const run = (...args: string[]): string => runMillrace(['user', ...args, '--data', data])
  const password = run('add', name, '--generate')
  run('grant', name, permission, '*')
  return `${name}:${password}`
}

/** The operations that never had a 2xx response, so that their response schemas were not checked. */
async function neverSucceeded(url: string, succeeded: string): Promise<string[]> {
  const { paths } = (await (await fetch(`${url}/api/openapi.json`)).json()) as {
    paths: Record<string, object>
  }
  const seen = new Set(readFileSync(succeeded, 'utf8').split('\n'))
  return Object.entries(paths)
    .filter(([path]) => path.startsWith('/api/') && new RegExp(options.paths).test(path))
    .flatMap(([path, methods]) => Object.keys(methods).map((method) => `${method.toUpperCase()} ${path}`))
    .filter((operation) => !seen.has(operation) && !NEEDS_KAFKA_CLIENT.test(operation))
}

async function check(as: string, cwd: string): Promise<void> {
  const [data, succeeded] = [join(cwd, 'data'), join(cwd, 'succeeded')]
  const admin = as === 'nobody' ? undefined : addUser(data, 'admin', 'update')
  const login = as === 'reader' ? addUser(data, 'reader', 'read') : admin
  const server = new ServerProcess({ data, httpPort: 0, args: ['--log-level', 'warn'] })
  await using site = new ServerProcess({ data: join(cwd, 'site'), httpPort: 0 })
  writeFileSync(succeeded, '')
  try {
    await server.ready
    const url = server.http!
    await new Child({
      name: 'schemathesis',
      command: SCHEMATHESIS,
      args: [
        'run',
        `${url}/api/openapi.json`,
        '--phases=examples,coverage,fuzzing',
        `--max-examples=${options.examples}`,
        `--include-path-regex=${options.paths}`,
        `--checks=${CHECKS.join()}`,
        '--request-timeout=60',
        '--suppress-health-check=all',
        '--warnings=off',
        '--no-color',
        ...(login === undefined ? [] : ['--auth', login]),
        ...(options.seed === undefined ? [] : ['--seed', options.seed]),
      ],
      cwd,
      env: {
        SCHEMATHESIS_HOOKS: join(import.meta.dirname, 'hooks.py'),
        PYTHONDONTWRITEBYTECODE: '1',
        MILLRACE_URL: url,
        MILLRACE_SITE: await site.ready,
        MILLRACE_SITE_URL: site.http!,
        ...(admin === undefined ? {} : { MILLRACE_ADMIN: admin }),
      },
      onLine: console.log,
    }).finish(RUN_MS_MAX)
    // A server without authentication refuses to manage users.
    const canSucceed = (operation: string): boolean => as === 'admin' || !operation.includes(' /api/users')
    if (as !== 'reader') deepStrictEqual((await neverSucceeded(url, succeeded)).filter(canSucceed), [])
  } catch (error) {
    console.error(`The server's last output:\n${server.child.lastOutput}`)
    throw error
  } finally {
    await server.stop()
  }
}

endOnSignals()
await needSchemathesis()
await runSuite(
  options.as.map((as) => ({
    name: `schemathesis as ${as}`,
    run: () => withDirectory((cwd) => check(as, cwd)),
  })),
)
