import { QueryClientProvider } from '@tanstack/react-query'
import { createRoot } from 'react-dom/client'
import './ui/base.css'
import './ui/components.css'
import { queries } from './api/http.ts'
import { Shell } from './shell.tsx'

createRoot(document.getElementById('root')!).render(
  <QueryClientProvider client={queries}>
    <Shell />
  </QueryClientProvider>,
)
