/** All that the calls need to know about feeders and windows. A server loads it at its first step. */
export { isFed, markOutputs } from './feeders.ts'
export { storedGroup } from './group-input.ts'
export { announce, possibleStages } from './possible-feeders.ts'
export { requireLocalFeeders } from './remote-feeders.ts'
export { stagesBefore } from './upstream.ts'
export { windowsStatus } from './windows-status.ts'
