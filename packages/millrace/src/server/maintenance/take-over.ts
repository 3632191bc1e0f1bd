/** What `millrace cluster take-over` runs. */
import { openStorage, type StorageOptions } from '../../cluster/maintenance/storage.ts'
import { type TakenOver, takeOver, type TakeOverOptions } from '../../cluster/maintenance/take-over.ts'

/** See `takeOver`. */
export async function takeOverCluster(options: StorageOptions & TakeOverOptions): Promise<TakenOver> {
  const storage = await openStorage(options)
  try {
    return await takeOver(storage, options)
  } finally {
    await storage.close()
  }
}
