/** `npm run dev -w packages/console` serves the sources, and passes `/api` and `/registry` to the server of `npm start`. */
export default {
  // Relative URLs also work behind a proxy that adds a prefix to the path.
  base: './',
  build: {
    target: 'es2023',
    cssTarget: 'chrome123',
    modulePreload: false,
    // TanStack Query's "use client" matters only to rendering on a server.
    rolldownOptions: { checks: { moduleLevelDirective: false } },
  },
  server: {
    proxy: { '^/(api|registry)/': { target: process.env.MILLRACE_HTTP ?? 'http://localhost:10081' } },
  },
}
