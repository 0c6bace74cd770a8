import { createContext, type ReactNode, use, useMemo } from "react";

import { parseProperties, splitList, useDisplayOptions } from "@/api";
import { t } from "@/i18n";

import classes from "./ui.module.css";

const Colors = createContext(new Map<string, string>());

/** Provides the colors that the datacenter option tag-style assigns, as "tag:background[:text];...". */
export function TagColors({ children }: { children: ReactNode }) {
  const style = useDisplayOptions().data?.["tag-style"];
  const colorMap = (typeof style === "object" ? style : parseProperties(style))["color-map"] ?? "";
  const colors = useMemo(
    () => new Map([...colorMap.matchAll(/([^:;]+):([0-9a-f]{6})[^;]*/gi)].map(([, tag = "", hex]) => [tag, `#${hex}`])),
    [colorMap],
  );
  return <Colors value={colors}>{children}</Colors>;
}

const hue = (tag: string) => Array.from(tag).reduce((sum, letter) => (sum * 31 + letter.charCodeAt(0)) % 360, 7);

export function Tags({ tags, nowrap }: { tags: string | undefined; nowrap?: boolean }) {
  const colors = use(Colors);
  const names = [...new Set(splitList(tags))];
  if (names.length === 0) return null;
  return (
    <span className={classes.tags} style={nowrap ? undefined : { flexWrap: "wrap" }}>
      {names.map((tag, index) => (
        // The index as key lets a long list reuse the elements for other guests.
        <span key={index} className={classes.tag}>
          <span className={classes.dot} style={{ background: colors.get(tag) ?? `oklch(0.68 0.14 ${hue(tag)})` }} />
          {tag}
        </span>
      ))}
    </span>
  );
}

export function checkTag(tag: string): string | null {
  return /^\w[\w+.-]*$/.test(tag) ? null : t("Use letters, digits and _ + . -");
}
