/** What `millrace cluster take-over` runs. */
import { openStorage, type StorageOptions } from './cluster/storage.ts'
import { type TakenOver, takeOver, type TakeOverOptions } from './cluster/take-over.ts'

/** See `takeOver`. */
export async function takeOverCluster(options: StorageOptions & TakeOverOptions): Promise<TakenOver> {
  const storage = await openStorage(options)
  try {
    return await takeOver(storage, options)
  } finally {
    await storage.close()
  }
}
