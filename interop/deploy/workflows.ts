/** Checks the GitHub workflows with actionlint, which passes their scripts to ShellCheck. */
import { match, rejects } from 'node:assert/strict'
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { needActionlint, needShellcheck } from '../../scripts/harness/deploy-programs.ts'
import { ROOT } from '../../scripts/jobs.ts'
import { run } from '../../scripts/package/commands.ts'

const WORKFLOWS = globSync('.github/workflows/*.yml', { cwd: ROOT })
const read = (file: string): string => readFileSync(join(ROOT, file), 'utf8')

async function lint(files: readonly string[], input = ''): Promise<void> {
  run(await needActionlint(), ['-shellcheck', await needShellcheck(), ...files], { cwd: ROOT, input })
}

export const WORKFLOW_CASES: Readonly<Record<string, () => Promise<void>>> = {
  async 'workflows: actionlint accepts them, and finds planted mistakes'() {
    await lint(WORKFLOWS)
    const release = read('.github/workflows/release.yml')
    await rejects(lint(['-'], release.replace('needs: npm', 'needs: missing')), /job-needs/)
    await rejects(lint(['-'], release.replace('"$CHANNEL"', '$CHANNEL')), /SC2086/)
  },

  async 'workflows: a job can only read by default, and runs only npm scripts that exist'() {
    for (const workflow of WORKFLOWS.map(read)) {
      match(workflow, /^permissions:( \{\}|\n {2}contents: read)\n\n/m)
      for (const [, script] of workflow.matchAll(/npm run ([\w:]+)/g))
        match(read('package.json'), new RegExp(`"${script}":`))
    }
  },
}
