import { type Params, parseProperties, printProperties, setOrDelete } from "@/api";
import { keyboardLayouts } from "@/features/hardware/labels";
import { t } from "@/i18n";
import type { BandwidthUnit } from "@/ui";

/** GET /cluster/options, which returns some property strings as objects. */
export type Options = Record<string, string | Record<string, string | number> | undefined> & {
  digest: string;
  description?: string;
};

/** One form field: an option, or one part of its property string. */
export interface Setting {
  option: string;
  part?: string;
  /** The property whose key may be omitted in the option's value. */
  defaultPart?: string;
  label: string;
  description?: string;
  /** Values with their labels; "" is the default. Without choices, the field takes text. */
  choices?: [value: string, label: string][];
  /** The unit in which a bandwidth limit is stored. */
  unit?: BandwidthUnit;
  /** What an empty text field means. */
  unset?: string;
  /** The value that is equivalent to leaving the option unset. */
  fallback?: string;
}

export const fieldName = ({ option, part }: Setting) => (part ? `${option}/${part}` : option);

function partsOf(options: Options, { option, defaultPart }: Setting): Record<string, string | number> {
  const value = options[option];
  return typeof value === "object" ? value : parseProperties(value, defaultPart);
}

export function valueOf(options: Options, setting: Setting): string {
  const stored = setting.part ? partsOf(options, setting)[setting.part] : options[setting.option];
  const value = typeof stored === "object" ? "" : String(stored ?? "");
  return value === setting.fallback ? "" : value;
}

/** The request for the changed fields. It keeps the parts of an option that have no field. */
export function changes(options: Options, settings: Setting[], values: Record<string, string>): Params {
  const parts: Record<string, Record<string, string | number>> = {};
  const next: Record<string, string> = {};
  for (const setting of settings) {
    const { option, part } = setting;
    const value = values[fieldName(setting)]?.trim() ?? "";
    if (value === valueOf(options, setting)) continue;
    if (part) parts[option] = { ...(parts[option] ?? partsOf(options, setting)), [part]: value };
    next[option] = part ? printProperties(parts[option] ?? {}) : value;
  }
  return { ...setOrDelete(next), digest: options.digest };
}

export function settingGroups(): { title: string; settings: Setting[] }[] {
  const migration: Setting[] = [
    {
      option: "migration",
      part: "type",
      label: t("Encryption"),
      fallback: "secure",
      choices: [
        ["", t("On")],
        ["insecure", t("Off")],
      ],
    },
    {
      option: "migration",
      part: "network",
      label: t("Migration network"),
      description: t("For example 10.10.3.0/24."),
      unset: t("Automatic"),
    },
    {
      option: "bwlimit",
      part: "migration",
      label: t("Bandwidth limit (MiB/s)"),
      unit: "KiB",
      description: t("0 means no limit."),
      unset: t("Default"),
    },
    {
      option: "convergence",
      part: "type",
      defaultPart: "type",
      label: t("If memory changes too fast"),
      fallback: "throttle",
      choices: [
        ["", t("Throttle the guest")],
        ["postcopy", t("Switch to post-copy")],
        ["none", t("Keep copying")],
      ],
    },
    {
      option: "multipath",
      label: t("Use both networks"),
      description: t(
        "With Multipath TCP, a migration survives the failure of one network, but its downtime is longer.",
      ),
      fallback: "0",
      choices: [
        ["", t("No")],
        ["1", t("Yes")],
      ],
    },
  ];
  const ha: Setting[] = [
    {
      option: "ha",
      part: "shutdown_policy",
      label: t("When a node shuts down"),
      fallback: "conditional",
      choices: [
        ["", t("Wait after a reboot, fail over after a shutdown")],
        ["freeze", t("Wait for the node")],
        ["failover", t("Fail over")],
        ["migrate", t("Migrate and return")],
      ],
    },
    {
      option: "crs",
      part: "ha",
      label: t("Place guests by"),
      fallback: "basic",
      choices: [
        ["", t("Number of guests")],
        ["static", t("Configured CPU and memory")],
        ["dynamic", t("Measured load")],
      ],
    },
    {
      option: "crs",
      part: "ha-auto-rebalance",
      label: t("Rebalance automatically"),
      fallback: "0",
      choices: [
        ["", t("No")],
        ["1", t("Yes")],
      ],
    },
    {
      option: "failures-to-tolerate",
      part: "nodes",
      defaultPart: "nodes",
      label: t("Node failures to reserve capacity for"),
      unset: "0",
    },
  ];
  const overcommit = { option: "memory-overcommit", defaultPart: "percent" };
  const guests: Setting[] = [
    {
      ...overcommit,
      part: "percent",
      label: t("Memory for guests (%)"),
      description: t("More than 100 overcommits a node's memory."),
      unset: "100",
    },
    { ...overcommit, part: "reserve", label: t("Memory reserved for a node (MiB)"), unset: "1024" },
    {
      option: "keyboard",
      label: t("Keyboard layout"),
      description: t("For guests without a layout of their own, from their next start."),
      choices: [["", t("Default")], ...keyboardLayouts.map((layout): [string, string] => [layout, layout])],
    },
    {
      option: "console",
      label: t("Console to open first"),
      fallback: "html5",
      choices: [
        ["", t("Display")],
        ["xtermjs", t("Serial console")],
      ],
    },
  ];
  const defaults: Setting[] = [
    { option: "next-id", part: "lower", label: t("Suggest guest IDs from"), unset: "100" },
    { option: "next-id", part: "upper", label: t("Suggest guest IDs below"), unset: "1000000" },
    { option: "mac_prefix", label: t("Prefix of new MAC addresses"), unset: "BC:24:11" },
    { option: "max_workers", label: t("Guests at once in bulk actions"), unset: t("Default") },
    { option: "http_proxy", label: t("HTTP proxy"), unset: t("Default") },
    { option: "forward-address", label: t("Address of port forwards"), unset: t("Default") },
    { option: "email_from", label: t("Sender address for sendmail"), unset: t("Default") },
  ];
  return [
    { title: t("Migration"), settings: migration },
    { title: t("High availability"), settings: ha },
    { title: t("Guests"), settings: guests },
    { title: t("Defaults"), settings: defaults },
  ];
}
