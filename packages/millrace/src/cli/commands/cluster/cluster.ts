/** `millrace cluster`. */
import { Command } from 'commander'
import type { Terminal } from '../../terminal.ts'
import { convertCommand } from './convert.ts'
import { statusCommand } from './status.ts'

export function clusterCommand(terminal: Terminal): Command {
  return new Command('cluster')
    .description('show the state of a cluster, or convert a store into one')
    .addCommand(statusCommand(terminal))
    .addCommand(convertCommand(terminal))
}
