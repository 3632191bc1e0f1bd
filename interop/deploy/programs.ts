/** The programs that read the files in deploy/. */
import { needProgram } from '../programs.ts'

export const needHelm = (): Promise<string> => needProgram('helm', { conda: ['kubernetes-helm=4.2.0'] })
export const needCompose = (): Promise<string> =>
  needProgram('docker-compose', { conda: ['docker-compose=5.5.1'] })
