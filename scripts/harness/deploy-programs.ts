/** The programs that read the files in deploy/ and .github/. */
import { needProgram } from './programs.ts'

export const needHelm = (): Promise<string> => needProgram('helm', { conda: ['kubernetes-helm=4.2.0'] })
export const needCompose = (): Promise<string> =>
  needProgram('docker-compose', { conda: ['docker-compose=5.5.1'] })
export const needActionlint = (): Promise<string> =>
  needProgram('actionlint', { conda: ['actionlint=1.7.12'] })
export const needShellcheck = (): Promise<string> =>
  needProgram('shellcheck', { conda: ['shellcheck=0.10.0'] })
