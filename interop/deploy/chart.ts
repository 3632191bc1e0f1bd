/** Lints and renders the Helm chart, and starts servers as its pods would. interop/kubernetes/ installs it for real. */
import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { VERSION } from '../../packages/millrace/src/base/version.ts'
import { readConfig, type ServerConfig, SETTINGS } from '../../packages/millrace/src/server/config.ts'
import { statusOf } from '../../packages/millrace/src/test-support/harness/http.ts'
import { Child } from '../child.ts'
import { certify, MILLRACE, ServerProcess, withDirectory } from '../server.ts'
import { needHelm } from './programs.ts'

const CHART = join(import.meta.dirname, '../../deploy/chart')
const POD: Readonly<Record<string, string>> = {
  'metadata.name': 'millrace-1',
  'status.podIP': '127.0.0.1',
}
const POD_V6: typeof POD = { ...POD, 'status.podIP': '::1' }
const IPV6 = 'ipFamilies={IPv6}'
const LISTENER =
  'kafkaListeners[0].name=public,kafkaListeners[0].port=9094,kafkaListeners[0].advertise=k.example:9094'
const BUCKET = 'bucket=s3://events'
const DAILY = 'backup.schedule=0 3 * * *'
const run = promisify(execFile)

type Labels = Readonly<Record<string, string>>

/** The fields that the cases read. */
interface Manifest {
  readonly kind: string
  readonly metadata: { readonly name: string; readonly labels: Labels; readonly annotations?: Labels }
  readonly stringData: Readonly<Record<string, string>>
  readonly spec: {
    readonly [field: string]: unknown
    readonly template: { readonly metadata: { readonly labels: Labels }; readonly spec: Pod }
    readonly jobTemplate: {
      readonly spec: {
        readonly template: { readonly metadata: { readonly labels: Labels }; readonly spec: Pod }
      }
    }
  }
}

interface Pod {
  readonly [field: string]: unknown
  readonly terminationGracePeriodSeconds: number
  readonly volumes: readonly { readonly name: string }[] | null
  readonly containers: readonly {
    readonly [field: string]: unknown
    readonly image: string
    readonly args: readonly string[]
    readonly env: readonly { name: string; value?: string; valueFrom?: { fieldRef: { fieldPath: string } } }[]
    readonly envFrom?: unknown
    readonly resources: unknown
    readonly ports: readonly { readonly name: string; readonly containerPort: number }[]
    readonly volumeMounts: readonly { readonly name: string; readonly mountPath: string }[]
    readonly readinessProbe: { readonly httpGet: { readonly scheme: string } }
  }[]
}

interface Release {
  /** By `KIND/NAME`. */
  readonly objects: Readonly<Record<string, Manifest>>
  readonly pod: Pod
  readonly env: Readonly<Record<string, string>>
  readonly config: ServerConfig
}

async function helm(...args: string[]): Promise<string> {
  return (await run(await needHelm(), args)).stdout
}

/** Converts YAML documents with a chart of one line, because Helm has the parser of Kubernetes. */
function parse(documents: string): Promise<Manifest[]> {
  return withDirectory(async (chart) => {
    mkdirSync(join(chart, 'templates'))
    writeFileSync(join(chart, 'Chart.yaml'), '{ apiVersion: v2, name: parse, version: 1.0.0 }')
    writeFileSync(join(chart, 'documents'), documents)
    writeFileSync(
      join(chart, 'templates/all.yaml'),
      'all: [{{ range .Files.Get "documents" | splitList "\\n---\\n" }}{{ fromYaml . | toJson }},{{ end }}null]',
    )
    return (JSON.parse(/^all: (.*)/m.exec(await helm('template', chart))![1]!) as Manifest[]).slice(0, -1)
  })
}

/** Each value is an argument of `--set`, or the path of a file. Also checks what holds for all values. */
async function render(...values: string[]): Promise<Release> {
  const set = values.flatMap((value) => [value.startsWith('/') ? '--values' : '--set', value])
  await helm('lint', '--strict', CHART, ...set)
  const manifests = await parse(await helm('template', 'millrace', CHART, '--namespace', 'shop', ...set))
  const objects = Object.fromEntries(manifests.map((one) => [`${one.kind}/${one.metadata.name}`, one]))
  const { spec } = objects['StatefulSet/millrace']!
  const pod = spec.template.spec
  const container = pod.containers[0]!
  const env: Record<string, string> = {}
  // The kubelet expands only variables that are defined earlier.
  for (const { name, value, valueFrom } of container.env)
    env[name] =
      value?.replaceAll(/\$\((\w+)\)/g, (text, other: string) => env[other] ?? text) ??
      (values.includes(IPV6) ? POD_V6 : POD)[valueFrom!.fieldRef.fieldPath]!
  const known = new Set(Object.values(SETTINGS).map((setting) => setting.env))
  for (const name of Object.keys(env))
    ok(!name.startsWith('MILLRACE_') || known.has(name), `${name} is not a setting`)
  const config = readConfig({ flags: {}, env })
  deepStrictEqual(Object.fromEntries(container.ports.map((port) => [port.name, port.containerPort])), {
    controller: config.controllerPort,
    'segment-store': config.segmentStorePort,
    kafka: config.kafkaPort,
    ...(config.kafkaListeners[0] && { 'kafka-public': config.kafkaListeners[0].port }),
    http: config.httpPort[0],
    console: config.httpPort[1],
    ...(config.cluster !== undefined && { peer: config.peerPort }),
  })
  deepStrictEqual(
    container.volumeMounts.map(({ name }) => name),
    [...('volumeClaimTemplates' in spec ? ['data'] : []), ...(pod.volumes ?? []).map(({ name }) => name)],
  )
  strictEqual(container.readinessProbe.httpGet.scheme, config.tlsCert === undefined ? 'HTTP' : 'HTTPS')
  ok(pod.terminationGracePeriodSeconds * 1000 >= config.drainTimeMs + 30_000, 'No time for the hand-over')
  return { objects, pod, env, config }
}

/** Writes each YAML block of the guide to a file, and returns the paths. */
export function guideValues(directory: string): string[] {
  const guide = readFileSync(join(CHART, '../../docs/guide/kubernetes.md'), 'utf8')
  return Array.from(guide.matchAll(/```yaml\n(.*?)```/gs), ([, yaml], nth) => {
    const path = join(directory, `values-${nth}.yaml`)
    writeFileSync(path, yaml!)
    return path
  })
}

/** Starts the pod's command with its Secrets in a directory and with free ports, logs in with the chart's tokens, and runs a backup. */
function startPod(...values: string[]): Promise<void> {
  return withDirectory(async (root) => {
    const { objects, pod, env, config } = await render(
      'tls.secret=certificate',
      DAILY,
      'backup.existingClaim=backups',
      ...values,
    )
    const loopback = env['POD_IP']!
    const { args, volumeMounts } = pod.containers[0]!
    const secret = objects['Secret/millrace-users']!.stringData
    const millrace = async (words: string[], token = ''): Promise<string> => {
      const options = { env: { ...process.env, MILLRACE_TOKEN: token } }
      return (await run(process.execPath, [MILLRACE, ...words], options)).stdout
    }
    const { ca, cert, key } = certify(root, loopback)
    const files: Record<string, Record<string, string>> = {
      auth: { users: secret['users']! },
      tls: { 'tls.crt': readFileSync(cert, 'utf8'), 'tls.key': readFileSync(key, 'utf8') },
    }
    for (const { name, mountPath } of volumeMounts) {
      mkdirSync(join(root, mountPath), { recursive: true })
      for (const [file, text] of Object.entries(files[name] ?? {}))
        writeFileSync(join(root, mountPath, file), text)
    }
    const isNode = config.cluster !== undefined
    const flags = [
      `--host=${loopback}`,
      ...['controller', 'segment-store', 'http', 'kafka'].map((port) => `--${port}-port=0`),
      ...(isNode ? ['--peer-port=0', `--archive=${join(root, 'bucket')}`] : []),
    ]
    const inRoot = (text: string): string => text.replace(/(?<=^|=)\//, `${root}/`)
    const ownEnv = Object.fromEntries(Object.entries(env).map(([name, value]) => [name, inRoot(value)]))
    await using server = new Child({
      name: 'the pod',
      command: process.execPath,
      args: [MILLRACE, ...args, ...flags, '--json'],
      env: ownEnv,
    })
    const { controller } = await server.event('ready', 60_000)
    const to = ['--server', String(controller), '--tls-ca', ca]
    const create = ['scope', 'create', 'shop', ...to]
    await Promise.all([
      rejects(millrace(create), /credentials/),
      rejects(millrace(create, secret['metrics-token']), /Permission denied/),
      millrace(create, secret['admin-token']),
      millrace(['cluster', 'status', ...to], secret['metrics-token']).then((status) =>
        match(status, isNode ? /^millrace-1 +active/m : /single server/),
      ),
    ])
    const job = objects['CronJob/millrace-backup']!.spec.jobTemplate.spec.template.spec.containers[0]!
    deepStrictEqual(job.env, pod.containers[0]!.env)
    await run(process.execPath, [MILLRACE, ...job.args.map(inRoot)], {
      env: { ...process.env, ...ownEnv, ...(isNode && { MILLRACE_ARCHIVE: join(root, 'bucket') }) },
    })
    await millrace(['verify', inRoot(job.volumeMounts.find(({ name }) => name === 'backup')!.mountPath)])
  })
}

const REFUSALS: readonly (readonly [values: string, reason: RegExp])[] = [
  ['replicas=2', /replicas is 2, but there is no bucket/],
  ['autoscaling.max=3', /autoscaling needs a bucket/],
  [`${BUCKET},autoscaling.max=17`, /autoscaling.max is 17, but the store has only 16 containers/],
  [`${BUCKET},containers=2`, /replicas is 3, but the store has only 2 containers/],
  [`${BUCKET},autoscaling.max=2`, /below the minimum of 3 pods/],
  [`${BUCKET},autoscaling.max=4,resources=null`, /Set resources.requests.cpu/],
  [`${BUCKET},advertise=store.example.org`, /advertise is the same for all pods/],
  ['auth.enabled=false,service.type=LoadBalancer', /LoadBalancer exposes the server/],
  ['auth.enabled=false,service.type=NodePort', /NodePort exposes the server/],
  ['auth.enabled=false,auth.secret=users', /auth.secret has no effect/],
  ['tls.mutual=true', /tls.mutual needs a certificate/],
  ['service.type=NodePort,advertise=store.example.org', /cannot send clients to a NodePort/],
  [DAILY, /needs exactly one destination/],
  [`${BUCKET},${DAILY},backup.bucket=s3://b,backup.existingClaim=b`, /needs exactly one destination/],
  ['backup.existingClaim=b', /would never run/],
  [`${BUCKET},${DAILY},backup.bucket=s3://events/backups`, /inside the cluster's own prefix/],
  [`${DAILY},backup.existingClaim=b,persistence.enabled=false`, /reads the server's volume/],
  ['auth.enabled=false,ingress.enabled=true', /An Ingress exposes the server/],
  ['ingress.enabled=true,ingress.tlsSecret=a', /Set ingress.hosts/],
  ['s3.secret=a,s3.credentialsFileSecret=b', /would override/],
  ['s3.encryption=AES256,s3.kmsKey=a', /kmsKey has no effect/],
  [`${BUCKET},networkPolicy.enabled=true,networkPolicy.egress=null`, /could not reach the bucket/],
  [`${BUCKET},${LISTENER}`, /advertises the same address for all pods/],
  [`${LISTENER},kafkaListeners[0].port=9092`, /a port of its own/],
  [`${LISTENER},kafkaListeners[0].service.type=LoadBalancer,auth.enabled=false`, /public exposes the server/],
  ['backup.keep=0', /keep.*minimum/],
  ['memory=1MiB', /at least 16MiB/],
  ['bucket=events', /bucket.*does not match pattern/],
  ['replicas=0', /replicas.*minimum/],
  ['replicaCount=3', /replicaCount.*not allowed/],
]

export const CHART_CASES: Readonly<Record<string, () => Promise<void>>> = {
  'chart: by default, one server with a volume and authentication': async () => {
    const { objects, pod, config } = await render()
    deepStrictEqual(Object.keys(objects).toSorted(), [
      'Secret/millrace-users',
      'Service/millrace',
      'Service/millrace-pods',
      'ServiceAccount/millrace',
      'StatefulSet/millrace',
    ])
    const { spec } = objects['StatefulSet/millrace']!
    strictEqual(spec['replicas'], 1)
    ok('volumeClaimTemplates' in spec)
    strictEqual(pod.containers[0]!.image, `millrace:${VERSION}`)
    deepStrictEqual([config.cluster, config.insecure], [undefined, false])
    strictEqual(config.advertise?.host, 'millrace.shop.svc.cluster.local')
  },
  'chart: with a bucket, a cluster whose size the autoscaler decides': async () => {
    const { objects, pod, env, config } = await render(
      `${BUCKET},autoscaling.max=8,s3.endpoint=http://minio:9000,s3.secret=keys`,
    )
    const { spec } = objects['StatefulSet/millrace']!
    ok(!('replicas' in spec) && !('volumeClaimTemplates' in spec))
    const { minReplicas, maxReplicas } = objects['HorizontalPodAutoscaler/millrace']!.spec
    deepStrictEqual([minReplicas, maxReplicas], [3, 8])
    strictEqual(objects['PodDisruptionBudget/millrace']!.spec['maxUnavailable'], 1)
    deepStrictEqual([config.cluster, config.archive], ['archive', 's3://events'])
    deepStrictEqual([config.nodeName, config.peerHost], ['millrace-1', '127.0.0.1'])
    strictEqual(config.advertise?.host, `millrace-1.${String(spec['serviceName'])}.shop.svc.cluster.local`)
    strictEqual(objects[`Service/${String(spec['serviceName'])}`]!.spec['clusterIP'], 'None')
    strictEqual(env['AWS_ENDPOINT_URL'], 'http://minio:9000')
    deepStrictEqual(pod.containers[0]!.envFrom, [{ secretRef: { name: 'keys' } }])
  },
  "chart: the operator's Secrets, address, settings and placement": async () => {
    const { objects, pod, config } = await render(
      `${BUCKET},auth.secret=users,tls.secret=certificate,tls.mutual=true,service.type=LoadBalancer`,
      'advertise=$(POD_NAME).example.org,drainSeconds=90,podMonitor.enabled=true,podMonitor.labels.team=a',
      'extraEnv[0].name=MILLRACE_RETENTION,extraEnv[0].value=1h,tolerations[0].key=storage',
    )
    ok(!('Secret/millrace-users' in objects) && !('initContainers' in pod))
    strictEqual(config.tlsClientCa, '/etc/millrace/tls/ca.crt')
    strictEqual(config.advertise?.host, 'millrace-1.example.org')
    deepStrictEqual(config.retention, { ageMs: 3_600_000 })
    deepStrictEqual(pod['tolerations'], [{ key: 'storage' }])
    deepStrictEqual(objects['PodMonitor/millrace']!.spec['podMetricsEndpoints'], [
      {
        port: 'http',
        scheme: 'https',
        authorization: { credentials: { name: 'users', key: 'metrics-token' } },
        tlsConfig: { serverName: 'millrace.shop.svc.cluster.local' },
      },
    ])
  },
  'chart: a pod gets the memory that its server needs, and may use an existing claim': async () => {
    const { objects, pod } = await render('memory=2GiB,persistence.existingClaim=restored')
    const memory = '6400Mi'
    deepStrictEqual(pod.containers[0]!.resources, { requests: { cpu: 1, memory }, limits: { memory } })
    deepStrictEqual(pod.volumes?.[0], { name: 'data', persistentVolumeClaim: { claimName: 'restored' } })
    ok(!('volumeClaimTemplates' in objects['StatefulSet/millrace']!.spec))
  },
  "chart: a cluster's backup finds its storage, has its own credentials, and gets no clients": async () => {
    const { objects } = await render(
      `${BUCKET},${DAILY},backup.bucket=s3://events-backups,s3.secret=keys,backup.secret=own,podMonitor.enabled=true`,
      'extraArgs={--retention,7d,--cluster,zk://zk/ledgers,--cluster-format=9,--bookkeeper-tls-ca=/ca}',
    )
    const { schedule, concurrencyPolicy, jobTemplate } = objects['CronJob/millrace-backup']!.spec
    deepStrictEqual([schedule, concurrencyPolicy], ['0 3 * * *', 'Forbid'])
    const { metadata, spec } = jobTemplate.spec.template
    const { args, envFrom } = spec.containers[0]!
    strictEqual(
      args.join(' '),
      'backup s3://events-backups --keep=7 --cluster zk://zk/ledgers --bookkeeper-tls-ca=/ca',
    )
    deepStrictEqual([envFrom, spec.volumes], [[{ secretRef: { name: 'own' } }], null])
    deepStrictEqual(metadata.labels, {
      'app.kubernetes.io/name': 'millrace-backup',
      'app.kubernetes.io/instance': 'millrace',
    })
    const [endpoint] = objects['PodMonitor/millrace']!.spec['podMetricsEndpoints'] as [
      { relabelings: unknown },
    ]
    deepStrictEqual(endpoint.relabelings, [
      { action: 'replace', targetLabel: 'backup', replacement: 'millrace' },
    ])
  },
  'chart: a single server backs up to a bucket': async () => {
    const { objects } = await render(
      `${DAILY},backup.bucket=s3://b,extraArgs={--s3-addressing=path,--archive=s3://a}`,
    )
    const { args } = objects['CronJob/millrace-backup']!.spec.jobTemplate.spec.template.spec.containers[0]!
    strictEqual(args.join(' '), 'backup s3://b --keep=7 --s3-addressing=path --data=/data')
  },
  "chart: a single server's backup runs on its machine, with its volume": async () => {
    const { objects, pod } = await render(`${DAILY},backup.existingClaim=backups`)
    const { spec } = objects['CronJob/millrace-backup']!.spec.jobTemplate.spec.template
    deepStrictEqual(spec.volumes, [
      { name: 'data', persistentVolumeClaim: { claimName: 'data-millrace-0' } },
      { name: 'backup', persistentVolumeClaim: { claimName: 'backups' } },
    ])
    deepStrictEqual(
      spec.containers[0]!.volumeMounts.slice(0, -1),
      pod.containers[0]!.volumeMounts.slice(0, 1),
    )
    const term = {
      topologyKey: 'kubernetes.io/hostname',
      labelSelector: objects['StatefulSet/millrace']!.spec['selector'],
    }
    deepStrictEqual(spec['affinity'], {
      podAffinity: { requiredDuringSchedulingIgnoredDuringExecution: [term] },
    })
  },
  'chart: without a volume and without authentication, for tests': async () => {
    const { pod, config } = await render('auth.enabled=false,persistence.enabled=false')
    deepStrictEqual([config.insecure, config.staticUsers], [true, undefined])
    deepStrictEqual(pod.volumes, [{ name: 'data', emptyDir: {} }])
  },
  "chart: without authentication, a pod answers HTTP for the chart's names only": () =>
    withDirectory(async (data) => {
      const { env } = await render('auth.enabled=false,httpHosts={ingress.example},advertise=store.example')
      const args = ['--http-host', env['MILLRACE_HTTP_HOST']!, '--advertise', env['MILLRACE_ADVERTISE']!]
      await using server = new ServerProcess({ data, httpPort: 0, args })
      await server.ready
      const names = ['millrace', 'millrace-pods', 'millrace-1.millrace-pods'].flatMap((name) =>
        ['', '.shop', '.shop.svc', '.shop.svc.cluster.local'].map((domain) => name + domain),
      )
      // Probes and the PodMonitor use the pod's address.
      for (const host of [...names, 'ingress.example', 'store.example', '10.0.0.7', '[fd00::7]'])
        strictEqual(await statusOf(`${server.http}/metrics`, { host: `${host}:10080` }), 200, host)
      strictEqual(await statusOf(`${server.http}/metrics`, { host: 'evil.example' }), 403)
    }),
  "chart: the guide's values give an Ingress, a listener for each pod, and a policy that hides the peer port":
    () =>
      withDirectory(async (directory) => {
        const { objects, config } = await render(...guideValues(directory))
        const ingress = objects['Ingress/millrace']!
        const backend = { service: { name: 'millrace', port: { name: 'http' } } }
        deepStrictEqual(ingress.spec['rules'], [
          { host: 'millrace.example.org', http: { paths: [{ path: '/', pathType: 'Prefix', backend }] } },
        ])
        deepStrictEqual(config.trustProxy, ['10.42.7.0/24'])
        match(JSON.stringify(config.kafkaListeners), /"millrace-1.example.org"/)
        const { metadata, spec } = objects['Service/millrace-5-public']!
        deepStrictEqual(Object.values(metadata.annotations!), ['millrace-5.example.org'])
        deepStrictEqual(spec['selector'], { 'statefulset.kubernetes.io/pod-name': 'millrace-5' })
        const rules = objects['NetworkPolicy/millrace']!.spec['ingress'] as { ports?: { port: number }[] }[]
        deepStrictEqual(
          rules.map(({ ports }) => ports?.map(({ port }) => port)),
          [undefined, [10081, 9090, 10080, 9092, 12345, 9094], [10080, 10081]],
        )
      }),
  'chart: labels, sidecars, probes, a preferred zone and the settings of S3': async () => {
    const preferred = 'preferredDuringSchedulingIgnoredDuringExecution'
    const { objects, pod, env } = await render(
      `${BUCKET},${DAILY},backup.bucket=s3://b,autoscaling.max=4,ingress.enabled=true,networkPolicy.enabled=true,podMonitor.enabled=true`,
      'commonLabels.team=sales,commonAnnotations.owner=ann,extraContainers[0].name=logs,extraInitContainers[0].name=vault',
      `livenessProbe=null,startupProbe.tcpSocket.port=http,preferredZone=west-1a,affinity.nodeAffinity.${preferred}[0].weight=1`,
      's3.credentialsFileSecret=keys,s3.encryption=aws:kms,s3.kmsKey=alias/events,s3.addressing=virtual',
    )
    for (const [name, { metadata }] of Object.entries(objects))
      deepStrictEqual([metadata.labels['team'], metadata.annotations?.['owner']], ['sales', 'ann'], name)
    const job = objects['CronJob/millrace-backup']!.spec.jobTemplate.spec.template
    for (const { metadata, spec } of [job, objects['StatefulSet/millrace']!.spec.template]) {
      strictEqual(metadata.labels['team'], 'sales')
      const { mountPath } = spec.containers[0]!.volumeMounts.find(({ name }) => name === 's3')!
      strictEqual(env['AWS_SHARED_CREDENTIALS_FILE'], `${mountPath}/credentials`)
    }
    strictEqual(env['MILLRACE_S3_KMS_KEY'], 'alias/events')
    deepStrictEqual(
      [...(pod['initContainers'] as Pod['containers']), ...pod.containers].map((one) => one['name']),
      ['vault', 'wait-for-dns', 'millrace', 'logs'],
    )
    match(
      JSON.stringify(objects['HorizontalPodAutoscaler/millrace']!.spec['metrics']),
      /"container":"millrace"/,
    )
    const { livenessProbe, startupProbe } = pod.containers[0]!
    deepStrictEqual(
      [livenessProbe, startupProbe],
      [
        undefined,
        { tcpSocket: { port: 'http' }, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 300 },
      ],
    )
    const matchExpressions = [{ key: 'topology.kubernetes.io/zone', operator: 'In', values: ['west-1a'] }]
    deepStrictEqual(pod['affinity'], {
      nodeAffinity: { [preferred]: [{ weight: 1 }, { weight: 100, preference: { matchExpressions } }] },
    })
  },
  'chart: on IPv6, a node listens on that family and advertises its address': async () => {
    const values = [BUCKET, IPV6, 'advertise=$(POD_IP)']
    const { objects, env, config } = await render(
      ...values,
      `${LISTENER},kafkaListeners[0].advertise=$(POD_IP):9094`,
    )
    deepStrictEqual([config.host, config.advertise?.host, config.peerHost], ['::', '::1', '::1'])
    strictEqual(env['MILLRACE_KAFKA_LISTENER'], '9094=[::1]:9094')
    deepStrictEqual(objects['Service/millrace-pods']!.spec['ipFamilies'], ['IPv6'])
    await startPod(...values)
  },
  'chart: values that cannot work are refused with the reason': async () => {
    for (const [values, reason] of REFUSALS)
      await rejects(helm('template', CHART, '--set', values), { stderr: reason }, values)
  },
  "chart: a single server starts as rendered, and accepts the chart's tokens": () =>
    startPod('extraArgs={--retention=7d}'),
  "chart: a node starts as rendered, and accepts the chart's tokens": () => startPod(BUCKET),
}
