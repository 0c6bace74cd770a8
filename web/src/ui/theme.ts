import { createTheme, type CSSVariablesResolver } from "@mantine/core";

export const theme = createTheme({
  fontFamily: "Inter, system-ui, sans-serif",
  fontFamilyMonospace: 'ui-monospace, "SF Mono", "Cascadia Mono", "DejaVu Sans Mono", monospace',
  fontSizes: { xs: "0.75rem", sm: "0.84375rem", md: "0.875rem", lg: "1rem", xl: "1.25rem" },
  headings: { fontWeight: "600" },
  defaultRadius: "6px",
  cursorType: "pointer",
  respectReducedMotion: true,
  primaryColor: "sea",
  primaryShade: 8,
  // Shade 8 of each filled color has a contrast of at least 4.5 with white text.
  colors: {
    sea: ["#e7f8f4", "#cdf0e8", "#a0e3d4", "#6fd6c0", "#48c9ae", "#27b598", "#169c84", "#0f8873", "#0b7a6b", "#086054"],
    red: ["#fdeeee", "#fbdada", "#f6b4b4", "#f79494", "#f17878", "#e75757", "#dc3f3f", "#d03434", "#bf2a2a", "#a02121"],
    dark: [
      "#e2e8eb",
      "#bcc6cb",
      "#97a3aa",
      "#6b787f",
      "#2f3a40",
      "#222b30",
      "#171e22",
      "#10161a",
      "#0b1013",
      "#070a0c",
    ],
  },
  components: {
    Button: { defaultProps: { size: "xs", fz: "sm", fw: 500, h: 32 } },
    ActionIcon: { defaultProps: { variant: "subtle", color: "gray" } },
    Select: { defaultProps: { allowDeselect: false, checkIconPosition: "right" } },
    InputWrapper: { defaultProps: { inputWrapperOrder: ["label", "input", "error", "description"] } },
    Menu: { defaultProps: { shadow: "md", position: "bottom-end", withInitialFocusPlaceholder: false } },
    Tooltip: { defaultProps: { multiline: true, maw: 360, events: { hover: true, focus: true, touch: true } } },
  },
});

const shared = {
  "--mantine-color-text": "var(--text)",
  "--mantine-color-body": "var(--surface)",
  "--mantine-color-dimmed": "var(--text-dim)",
  "--mantine-color-placeholder": "var(--text-dim)",
  "--mantine-color-anchor": "var(--accent)",
  "--mantine-color-error": "var(--bad)",
  "--mantine-color-red-text": "var(--bad)",
  "--mantine-color-default-border": "var(--border-strong)",
};

/** Points Mantine's variables to the colors in theme.css. */
export const cssVariables: CSSVariablesResolver = () => ({ variables: {}, light: shared, dark: shared });
