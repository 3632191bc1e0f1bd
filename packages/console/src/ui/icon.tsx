const PATHS = {
  overview: 'M1.5 8h3l2-5 3 10 2-5h3',
  streams: 'M2 4h12M2 8h4.5M9.5 8H14M2 12h8M13 12h1',
  groups:
    'M6 7.5a2.25 2.25 0 1 0 0-4.5 2.25 2.25 0 0 0 0 4.5ZM1.75 13.25c.3-2 1.9-3.25 4.25-3.25s3.95 1.25 4.25 3.25M10.75 3.2a2.25 2.25 0 0 1 0 4.1M12.25 10.4c1.1.55 1.8 1.55 2 2.85',
  tables: 'M2 3h12v10H2ZM2 6.5h12M6.5 6.5V13',
  cluster: 'M2 2.5h12V7H2ZM2 9h12v4.5H2ZM4.5 4.75h.01M4.5 11.25h.01',
  search: 'M7 11.5a4.5 4.5 0 1 0 0-9 4.5 4.5 0 0 0 0 9ZM10.5 10.5 14 14',
  light:
    'M8 10.75a2.75 2.75 0 1 0 0-5.5 2.75 2.75 0 0 0 0 5.5ZM8 1.5v1M8 13.5v1M1.5 8h1M13.5 8h1M3.4 3.4l.7.7M11.9 11.9l.7.7M3.4 12.6l.7-.7M11.9 4.1l.7-.7',
  dark: 'M13.5 9.5A5.75 5.75 0 0 1 6.5 2.5a5.75 5.75 0 1 0 7 7Z',
  logout: 'M6.5 2.5H3v11h3.5M10.5 5l3 3-3 3M13.5 8h-7',
  good: 'M8 14.25a6.25 6.25 0 1 0 0-12.5 6.25 6.25 0 0 0 0 12.5ZM5.5 8.25l1.75 1.75 3.25-3.75',
  warning: 'M8 2 1.5 13.5h13ZM8 6.5v3M8 11.5h.01',
  bad: 'M8 14.25a6.25 6.25 0 1 0 0-12.5 6.25 6.25 0 0 0 0 12.5ZM8 5v3.5M8 11h.01',
  neutral: 'M8 14.25a6.25 6.25 0 1 0 0-12.5 6.25 6.25 0 0 0 0 12.5ZM8 7.5V11M8 5h.01',
}

export type IconName = keyof typeof PATHS

export function Icon({ name }: { name: IconName }) {
  return (
    <svg className="icon" viewBox="0 0 16 16" aria-hidden>
      <path d={PATHS[name]} />
    </svg>
  )
}
