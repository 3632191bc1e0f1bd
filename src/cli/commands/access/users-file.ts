/** Reads and atomically updates the users file, even while a server uses it. */
import { readFile } from 'node:fs/promises'
import { join, resolve } from 'node:path'
import { FileUserStorage } from '../../../access/users/file-storage.ts'
import { nodeHost } from '../../../base/node/host.ts'
import { textOfFile } from '../../../base/parsing/strict-decoder.ts'
import { connectLocalController } from '../../../client/wire/local-controller.ts'
import { AUTHORIZATION } from '../../../protocol/controller/service.ts'
import { socketFiles } from '../../../server/directory/socket-files.ts'
import { CommandError, Exit } from '../../exit.ts'

interface Paths {
  readonly data: string
  readonly users?: string | undefined
}

/** An update resolves once it is in effect on the server that uses `data`. */
export function usersFile({ data, users }: Paths): Pick<FileUserStorage, 'name' | 'read' | 'update'> {
  const file = new FileUserStorage(nodeHost(), resolve(users ?? join(data, 'users')))
  return {
    name: file.name,
    read: () => file.read(),
    update: (edit) => file.update(edit).then(() => tellServer(data)),
  }
}

/** Rejects if the file does not exist. */
export async function readUsersFile(path: string): Promise<string> {
  try {
    return textOfFile(await readFile(path))
  } catch (cause) {
    throw new CommandError(Exit.usage, `Cannot read ${path}: ${(cause as Error).message}`, { cause })
  }
}

/** A busy or suspended server picks up the change later, by polling. */
const TAKEN_MS_MAX = 2000

/** Resolves when the server that uses the directory, if any, has reloaded the users. */
async function tellServer(data: string): Promise<void> {
  const host = nodeHost()
  const server = connectLocalController(host, socketFiles(resolve(data)).controller)
  await server
    .getControllerServerList(
      {},
      { metadata: { [AUTHORIZATION]: 'changed' }, signal: AbortSignal.timeout(TAKEN_MS_MAX) },
    )
    .catch(() => undefined)
  await server.close()
}
