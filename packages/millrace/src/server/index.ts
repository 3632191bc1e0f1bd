/** `millrace/server`: runs a Pravega-compatible server inside your own process. */
export { type Server, type ServerEvent, type ServerOptions, startServer } from './server.ts'
export { nodeHost } from '../base/node/host.ts'
