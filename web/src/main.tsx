import "@mantine/core/styles.css";
import "@mantine/notifications/styles.css";
import "./ui/theme.css";

import { createRoot } from "react-dom/client";

import { initLanguage } from "@/i18n";
import { App } from "@/shell/App";

void initLanguage().then(() => {
  const root = document.getElementById("root");
  if (root) createRoot(root).render(<App />);
});
