/** For `node --import`: each SIGUSR2 sets the wall clock of the process a day ahead, or corrects it again. */
const DAY_MS = 86_400_000
const now = Date.now.bind(Date)
let aheadMs = 0

Date.now = () => now() + aheadMs
process.on('SIGUSR2', () => {
  aheadMs = DAY_MS - aheadMs
})
