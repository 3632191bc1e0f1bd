// Runs after `npm ci`, in place of the warnings that .npmrc turns off. Plain JavaScript, so that an old Node can run it.
const scripts = process.versions.node
const installer = /\bnode\/v(\S+)/.exec(process.env.npm_config_user_agent ?? '')?.[1] ?? scripts
const isBelow = (version, minimum) => version.localeCompare(minimum, 'en', { numeric: true }) < 0
// On these versions, npm leaves out the binaries of the bundler and the linter.
const lacksBinaries = isBelow(installer, installer.startsWith('20.') ? '20.19' : '22.12')

if (isBelow(scripts, '26') || lacksBinaries)
  console.error(`Node ${installer} is too old for this checkout. Install Node 26, and run npm ci again.`)
else if (scripts !== installer) console.log(`The npm scripts of this checkout use their own Node ${scripts}.`)
