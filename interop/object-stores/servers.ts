/** Installs and runs real S3 servers: MinIO, SeaweedFS, and rclone's, which ignores conditional writes. */
import { execFile } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createConnection } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { promisify } from 'node:util'
import { CreateBucketCommand, PutObjectCommand, S3Client } from '@aws-sdk/client-s3'
import { Child } from '../../scripts/harness/child.ts'
import { needProgram } from '../../scripts/harness/programs.ts'
import { freePorts, withDirectory } from '../server.ts'

const BUCKET = 'archive'
const [USER, PASSWORD] = ['millrace', 'millrace-secret']
const START_MS_MAX = 60_000

export const needMinio = (): Promise<string> => needProgram('minio', { conda: ['minio-server'] })
export const needMc = (): Promise<string> => needProgram('mc', { conda: ['minio-client'] })
/** Version 1.76 honours the condition. */
export const needRclone = (): Promise<string> => needProgram('rclone', { conda: ['rclone=1.73.3'] })
export const needSeaweedFs = (): Promise<string> => needProgram('weed', { conda: ['seaweedfs'] })
export const needTinyproxy = (): Promise<string> => needProgram('tinyproxy', { debian: ['tinyproxy-bin'] })

interface MinioOptions {
  readonly region?: string
  readonly host?: string
  /** In PEM form. */
  readonly tls?: { readonly cert: string; readonly key: string; readonly ca: string }
  readonly env?: Readonly<Record<string, string>>
}

export interface S3Server extends AsyncDisposable {
  /** An empty bucket: `s3://archive`. */
  readonly url: string
  /** `http://127.0.0.1:PORT`. */
  readonly endpoint: string
  /** The `AWS_*` variables with which Millrace reaches the bucket. */
  readonly env: Readonly<Record<string, string>>
  /** The current process, for tests that kill it or send it signals. */
  readonly child: Child
  /** Kills the server if it is running, and starts it with the same port and data. */
  restart(): Promise<void>
}

/** Installs MinIO if necessary. Disposing removes all data. */
export async function startMinio(options: MinioOptions = {}): Promise<S3Server> {
  const { region = 'us-east-1', host = '127.0.0.1', tls } = options
  const command = await needMinio()
  const env = {
    MINIO_ROOT_USER: USER,
    MINIO_ROOT_PASSWORD: PASSWORD,
    MINIO_SITE_REGION: region,
    MINIO_BROWSER: 'off',
    MINIO_UPDATE: 'off',
    ...options.env,
  }
  return start({ region, host, ca: tls?.ca }, (address, directory) => {
    if (tls !== undefined) {
      mkdirSync(join(directory, 'certs'), { recursive: true })
      writeFileSync(join(directory, 'certs/public.crt'), tls.cert)
      writeFileSync(join(directory, 'certs/private.key'), tls.key)
    }
    const args = [
      'server',
      '--quiet',
      '--address',
      address,
      '--certs-dir',
      join(directory, 'certs'),
      join(directory, 'data'),
    ]
    return new Child({ name: 'MinIO', command, args, env })
  })
}

export async function startRclone(): Promise<S3Server> {
  const command = await needRclone()
  return start({ region: 'us-east-1', host: '127.0.0.1' }, (address, directory) => {
    const args = [
      'serve',
      's3',
      '--addr',
      address,
      '--auth-key',
      `${USER},${PASSWORD}`,
      join(directory, 'data'),
    ]
    return new Child({ name: 'rclone', command, args })
  })
}

export async function startSeaweedFs(): Promise<S3Server> {
  const command = await needSeaweedFs()
  const names = ['master', 'volume', 'filer']
    .flatMap((part) => [`${part}.port`, `${part}.port.grpc`])
    .concat('s3.port.grpc')
  const ports = (await freePorts(names.length)).map((port, nth) => `-${names[nth]}=${port}`)
  const env = { AWS_ACCESS_KEY_ID: USER, AWS_SECRET_ACCESS_KEY: PASSWORD }
  return start({ region: 'us-east-1', host: '127.0.0.1' }, (address, directory) => {
    const s3 = ['-s3', `-s3.port=${address.split(':')[1]}`, '-s3.port.iceberg=0']
    const volumes = [`-dir=${directory}/data`, '-master.volumeSizeLimitMB=256', '-volume.max=32']
    const args = [
      `-logdir=${directory}`,
      'server',
      '-ip=127.0.0.1',
      '-master.peers=none',
      ...ports,
      ...volumes,
      ...s3,
    ]
    return new Child({ name: 'SeaweedFS', command, args, env, cwd: directory })
  })
}

/** Runs MinIO's client as the administrator. The server's alias is `minio`. */
export async function mc(server: S3Server, ...args: string[]): Promise<void> {
  const env = { ...process.env, MC_HOST_minio: server.endpoint.replace('//', `//${USER}:${PASSWORD}@`) }
  const command = await needMc()
  await withDirectory((directory) =>
    promisify(execFile)(command, ['--insecure', '--config-dir', directory, ...args], { env }),
  )
}

/** Puts objects for a time, without a checksum or a condition. Returns MB/s. */
export async function putInParallel(
  { env, endpoint }: S3Server,
  { bytes, atOnce, ms }: { bytes: number; atOnce: number; ms: number },
): Promise<number> {
  const client = new S3Client({
    endpoint,
    region: env['AWS_REGION']!,
    credentials: { accessKeyId: USER, secretAccessKey: PASSWORD },
    forcePathStyle: true,
    requestChecksumCalculation: 'WHEN_REQUIRED',
  })
  const content = randomBytes(bytes)
  const beganMs = performance.now()
  let puts = 0
  const putUntilOver = async (): Promise<void> => {
    while (performance.now() - beganMs < ms) {
      const body = { Body: Readable.from([content]), ContentLength: bytes }
      await client.send(new PutObjectCommand({ Bucket: BUCKET, Key: `plain/${puts++}`, ...body }))
    }
  }
  await Promise.all(Array.from({ length: atOnce }, putUntilOver)).finally(() => client.destroy())
  return (puts * bytes) / 1e3 / (performance.now() - beganMs)
}

async function start(
  { region, host, ca }: { region: string; host: string; ca?: string | undefined },
  spawn: (address: string, directory: string) => Child,
): Promise<S3Server> {
  const directory = mkdtempSync(join(tmpdir(), 'millrace-s3-'))
  mkdirSync(join(directory, 'data'))
  const address = `${host}:${(await freePorts(1))[0]}`
  const endpoint = `${ca === undefined ? 'http' : 'https'}://${address}`
  const credentials = { accessKeyId: USER, secretAccessKey: PASSWORD }
  let child = spawn(address, directory)
  const createBucket = async (): Promise<void> => {
    const client = new S3Client({
      endpoint,
      region,
      credentials,
      forcePathStyle: true,
      maxAttempts: 1,
      requestHandler: { httpsAgent: { ca } },
    })
    const create = (): Promise<boolean> =>
      client.send(new CreateBucketCommand({ Bucket: BUCKET })).then(
        () => true,
        ({ name }: Error) => name.startsWith('BucketAlready'),
      )
    await child.untilReady(create, START_MS_MAX).finally(() => client.destroy())
  }
  const dispose = async (): Promise<void> => {
    await child.kill()
    rmSync(directory, { recursive: true, force: true })
  }
  await createBucket().catch(async (error: unknown) => {
    await dispose()
    throw error
  })
  return {
    url: `s3://${BUCKET}`,
    endpoint,
    env: {
      AWS_ENDPOINT_URL: endpoint,
      AWS_REGION: region,
      AWS_ACCESS_KEY_ID: USER,
      AWS_SECRET_ACCESS_KEY: PASSWORD,
    },
    get child() {
      return child
    },
    async restart() {
      await child.kill()
      child = spawn(address, directory)
      await createBucket()
    },
    [Symbol.asyncDispose]: dispose,
  }
}

/** Its login is `ada:secret`. `settings` are further lines of its configuration, which is written to `directory`. */
export async function startTinyproxy(
  directory: string,
  port: number,
  settings: readonly string[] = [],
): Promise<Child> {
  const config = join(directory, 'proxy')
  const common = `Port ${port}\nListen 127.0.0.1\nMaxClients 500\nTimeout 600\nLogLevel Error\nBasicAuth ada secret`
  writeFileSync(config, [common, ...settings, ''].join('\n'))
  const child = new Child({ name: 'Tinyproxy', command: await needTinyproxy(), args: ['-d', '-c', config] })
  await child.untilReady(
    () => once(createConnection(port, '127.0.0.1').end().resume(), 'close').then(Boolean, () => false),
    60_000,
  )
  return child
}
