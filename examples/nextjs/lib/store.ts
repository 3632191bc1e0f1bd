import { connect, open, type Store } from 'millrace'

const shared = globalThis as { millrace?: Promise<Store> }

export function getStore(): Promise<Store> {
  shared.millrace ??= start().catch((error) => {
    shared.millrace = undefined // The next request tries again.
    throw error
  })
  return shared.millrace
}

function start(): Promise<Store> {
  console.info('Opening the store')
  const server = process.env.MILLRACE_SERVER
  return server ? connect(server) : open('./example-data')
}
