/**
 * Parses a property string such as "nas:100/disk.qcow2,size=8G". A value without a name is stored under defaultKey. The
 * order is kept, so that printProperties reproduces the unchanged properties exactly.
 */
export function parseProperties(text: string | number | undefined, defaultKey = ""): Record<string, string> {
  const entries = String(text ?? "")
    .split(",")
    .filter(Boolean)
    .map((part) => {
      const at = part.indexOf("=");
      return at < 0 ? [defaultKey, part] : [part.slice(0, at), part.slice(at + 1)];
    });
  return Object.fromEntries(entries) as Record<string, string>;
}

/** Prints a property string. Empty and undefined values are left out. */
export function printProperties(
  values: Record<string, string | number | boolean | undefined>,
  defaultKey = "",
): string {
  return Object.entries(values)
    .filter(([, value]) => value !== undefined && value !== "")
    .map(([key, value]) => {
      const text = typeof value === "boolean" ? String(Number(value)) : String(value);
      return key === defaultKey ? text : `${key}=${text}`;
    })
    .join(",");
}

/** The items of a list, such as tags, nodes or content types. The API accepts several separators. */
export function splitList(list: string | undefined): string[] {
  return list?.split(/[,;\s]+/).filter(Boolean) ?? [];
}
