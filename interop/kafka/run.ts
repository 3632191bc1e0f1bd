/**
 * `node interop/kafka/run.ts [--cluster] [PATTERN...]`: runs Kafka's clients, tools and frameworks against Millrace, and
 * prints a line for each case. Patterns select cases by name. Each case starts its own server, and installs its clients.
 *
 * - `--cluster`: uses three nodes instead of each server, and adds the cases in which nodes fail.
 * - `--list`: only prints the names.
 */
import { aliasCases } from './aliases.ts'
import { applicationCases } from './applications.ts'
import { clientCases } from './client-cases.ts'
import { combinedCases } from './combined.ts'
import { faultCases } from './faults.ts'
import { listenerCases } from './listeners.ts'
import { runKafkaCases } from './main.ts'
import { mirrorCases } from './mirrors.ts'
import { mixedCases } from './mixed.ts'
import { quotaCases } from './quotas.ts'
import { recordCases } from './records.ts'
import { validationCases } from './validation.ts'
import { securityCases } from './security.ts'
import { elasticCases } from './streams/elastic.ts'
import { offsetCases } from './streams/offsets.ts'
import { turnCases } from './streams/turns.ts'
import { tenantCases } from './tenants.ts'
import { toolCases } from './tools.ts'
import { topicIdCases } from './topic-ids.ts'
import { userCases } from './users.ts'
import { wideCases } from './wide.ts'

await runKafkaCases([
  ...clientCases,
  ...toolCases,
  ...mixedCases,
  ...turnCases,
  ...elasticCases,
  ...offsetCases,
  ...recordCases,
  ...tenantCases,
  ...securityCases,
  ...listenerCases,
  ...topicIdCases,
  ...userCases,
  ...applicationCases,
  ...faultCases,
  ...aliasCases,
  ...mirrorCases,
  ...combinedCases,
  ...quotaCases,
  ...validationCases,
  ...wideCases,
])
