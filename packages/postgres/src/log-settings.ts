/** Finds the settings with which PostgreSQL writes the parameters of statements to its log. Each object's bytes are one. */

/** One JSON object of `LogSettings`. A module's settings are there only if it is loaded. */
export const LOG_SETTINGS = `SELECT json_build_object(
  'role', quote_ident(session_user), 'database', quote_ident(current_database()), 'settings', json_object_agg(name, setting))
  FROM pg_settings WHERE name ~ '^(log_|debug_print_|auto_explain|pgaudit)'`

export interface LogSettings {
  /** Both are quoted for SQL. */
  readonly role: string
  readonly database: string
  readonly settings: Readonly<Record<string, string>>
}

/** Undefined if the log gets no parameters. */
export function logWarningOf({ role, database, settings }: LogSettings): string | undefined {
  /** Whether the setting exists, and has none of these values. */
  const isOn = (name: string, ...off: string[]): boolean => name in settings && !off.includes(settings[name]!)
  const causes: string[] = []
  const changes = new Set<string>()
  const check = (name: string, off: string, change = `${name} = ${off}`): void => {
    if (!isOn(name, off)) return
    causes.push(name)
    changes.add(`ALTER ROLE ${role} IN DATABASE ${database} SET ${change};`)
  }
  // PostgreSQL 12 cannot log a statement without its parameters.
  const omit = 'log_parameter_max_length' in settings ? 'log_parameter_max_length = 0' : undefined
  if (settings['log_parameter_max_length'] !== '0') {
    if (isOn('log_statement', 'none')) check('log_statement', 'ddl', omit)
    check('log_min_duration_statement', '-1', omit)
    if (isOn('log_statement_sample_rate', '0')) check('log_min_duration_sample', '-1', omit)
    check('log_transaction_sample_rate', '0', omit)
  }
  check('log_parameter_max_length_on_error', '0')
  check('pgaudit.log_parameter', 'off')
  // A plan has the parameters as constants.
  check('debug_print_plan', 'off')
  if (isOn('auto_explain.log_verbose', 'off') || isOn('auto_explain.log_parameter_max_length', '0'))
    check('auto_explain.log_min_duration', '-1')
  if (causes.length === 0) return undefined
  return `PostgreSQL can write events and the cluster's keys to its log, because of ${causes.join(', ')}. Run this as a superuser, and then restart the nodes and any pooler: ${[...changes].join(' ')}`
}
