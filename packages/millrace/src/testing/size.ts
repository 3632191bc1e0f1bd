/**
 * Picks the size of a test: `quick` in `npm test`, `full` in `npm run test:full`, which sets `TEST_SIZE=full` and runs
 * every test file that imports this module.
 */
export function sized<T>(quick: T, full: T): T {
  return process.env['TEST_SIZE'] === 'full' ? full : quick
}
