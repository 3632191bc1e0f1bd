/** Removes credentials from text on its way to a log. A client or an operator can put one where a name or a URL belongs. */

const REDACTED = '[redacted]'

/** Each has one group, for the text before the credential. Clients control the text, so each takes linear time. */
const CREDENTIALS: readonly RegExp[] = [
  // API, stream and session tokens. The names of metrics have the same prefix, but no capital letter.
  /(millrace_)(?=[\w-]{0,42}[A-Z])[\w-]{20,}(?:\.[\w-]+)?/g,
  // OIDC and delegation tokens, which are JWTs.
  /(^|[^\w-]|%20)eyJ[\w-]{10,}\.ey[\w-]+(?:\.[\w-]+)?/g,
  // The user info of a URL. People forget to escape `/` and `@` in passwords. Over HTTP, the user may be an API key.
  /(:\/\/)[^\s/:@[]*:\S{0,500}(?=@)/g,
  /(https?:\/\/)[^\s/@]+(?=@)/gi,
  // PostgreSQL's URLs, also with one slash or with a user such as `ada@server`, and its `KEY=VALUE` form.
  /(postgres(?:ql)?:?\/{1,2})[^\s/:[]{0,200}:\S{0,500}(?=@)/gi,
  /((?:^|[\s;'"])password=)(?:'[^']{0,500}'|[^\s'"]+)/gi,
  // Parameters of a query, such as those of a signed URL.
  /([?&][\w.-]{0,30}(?:token|signature|credential|password|secret|key|delegation)=)[^\s&'"]+/gi,
]

/** A bare password looks like any other word, so text that may be one must not be logged at all. */
export function redact(text: string): string {
  return CREDENTIALS.reduce((rest, pattern) => rest.replace(pattern, `$1${REDACTED}`), text)
}
