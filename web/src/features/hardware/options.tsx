import type { ReactNode } from "react";

import { splitList } from "@/api";
import { t } from "@/i18n";
import { type Choice, choices, plainChoices, Tags, yesNo } from "@/ui";

import { BootOrder, deviceName } from "./BootOrder";
import { bootOrder, type Config, isOn, properties, read, write } from "./config";
import type { EditorProps } from "./Editor";
import { type Field, readField } from "./fields";
import { keyboardLayouts, osTypes } from "./labels";
import { list } from "./summaries";

export interface Option {
  key: string;
  label: string;
  /** The NAME of the required privilege VM.Config.NAME or VM.NAME, or "root" or "nobody". The default is Options. */
  needs?: string;
  summary: (config: Config) => ReactNode;
  fields: EditorProps["fields"];
}

/** An option with one field, whose value is its summary. */
export function simple(field: Field, needs?: string): Option {
  const summary = (config: Config) => {
    const value = readField(field, config);
    if (field.type === "check") return yesNo(value === "1");
    return field.options?.find((choice) => choice.value === value)?.label ?? (value || field.placeholder || t("None"));
  };
  return { key: field.id.replace(/:.*/, ""), label: field.label, needs, summary, fields: [field] };
}

export function flag(id: string, label: string, description: string, fallback = "0", needs?: string): Option {
  return simple({ id, label, description, type: "check", fallback }, needs);
}

function hotplugged({ hotplug = "1" }: Config): string[] {
  return hotplug === "0" ? [] : (hotplug === "1" ? "network,disk,usb" : hotplug).split(/[,; ]+/);
}

function hotplug(): Option {
  const kinds = choices({ disk: t("Disks"), network: "NIC", cpu: "CPU", memory: t("Memory") });
  return {
    key: "hotplug",
    label: "Hotplug",
    needs: "HWType",
    summary: (config) =>
      list(...kinds.map(({ value, label }) => hotplugged(config).includes(value) && label)) || t("None"),
    fields: kinds.map(({ value, label }) => ({
      id: `hotplug:${value}`,
      label,
      description: value === "memory" ? t("Needs NUMA and at least 1024 MiB of memory.") : undefined,
      type: "check",
      read: (config) => (hotplugged(config).includes(value) ? "1" : "0"),
      write: (config, on) => {
        const others = hotplugged(config).filter((kind) => kind !== value);
        config.hotplug = (on === "1" ? [...others, value] : others).join(",") || "0";
      },
    })),
  };
}

export function tagsOption(): Option {
  return {
    key: "tags",
    label: t("Tags"),
    summary: ({ tags }) => (splitList(tags).length > 0 ? <Tags tags={tags} /> : t("None")),
    fields: [
      {
        id: "tags",
        label: t("Tags"),
        description: t("Separate tags with spaces."),
        read: ({ tags }) => splitList(tags).join(" "),
        write: (config, text) => write(config, "tags", splitList(text).join(";")),
      },
    ],
  };
}

export function protectionOption(): Option {
  return flag("protection", t("Protection"), t("Prevents deleting the guest and its disks."));
}

export function generalOptions(): Option[] {
  return [
    simple({ id: "name", label: t("Name"), description: t("Letters, digits, hyphens and dots, as in a host name.") }),
    tagsOption(),
    simple({ id: "ostype", label: t("Operating system"), options: choices(osTypes()), fallback: "other" }),
    {
      key: "agent",
      label: t("Guest agent"),
      summary: (config) =>
        isOn(read(config, "agent:enabled"))
          ? list(t("Enabled"), read(config, "agent:type") === "isa" && t("Serial port"))
          : t("Disabled"),
      fields: [
        {
          id: "agent:enabled",
          label: t("Use the QEMU guest agent"),
          description: t("It reports IP addresses and flushes file systems before snapshots. Install it in the guest."),
          type: "check",
          write: (config, on) => write(config, "agent:enabled", on),
        },
        {
          id: "agent:type",
          label: t("Channel"),
          options: choices({ virtio: "VirtIO", isa: t("Serial port") }),
          fallback: "virtio",
          write: (config, type) => {
            config.agent ??= "0";
            write(config, "agent:type", type);
          },
          advanced: true,
        },
      ],
    },
    hotplug(),
    protectionOption(),
  ];
}

function startupSummary(config: Config): string {
  const { order, up, down } = properties(config, "startup");
  return list(
    order ? t("Position {{order}}", { order }) : t("After the guests that have a position"),
    up && t("next guest waits {{seconds}} s", { seconds: up }),
    down && t("shutdown timeout {{seconds}} s", { seconds: down }),
  );
}

/** The start-at-boot options of VMs and containers. */
export function onbootOptions(): Option[] {
  return [
    flag("onboot", t("Start at boot"), t("Starts the guest when its node boots. HA-managed guests ignore this.")),
    {
      key: "startup",
      label: t("Startup order"),
      summary: startupSummary,
      fields: [
        {
          id: "startup:order",
          label: t("Position"),
          description: t("Lower numbers start first and shut down last."),
          type: "integer",
        },
        { id: "startup:up", label: t("Delay of the next guest (s)"), type: "integer", placeholder: "0", half: true },
        {
          id: "startup:down",
          label: t("Shutdown timeout (s)"),
          type: "integer",
          placeholder: t("Default"),
          half: true,
        },
      ],
    },
  ];
}

export function startOptions(): Option[] {
  return [
    ...onbootOptions(),
    {
      key: "boot",
      label: t("Boot order"),
      needs: "Disk",
      summary: (config) =>
        bootOrder(config)
          .map((slot) => deviceName(config, slot))
          .join(" → ") || t("Default"),
      fields: (_, config) => [
        {
          id: "boot:order",
          label: t("Boot order"),
          description: t("The guest tries the selected devices from top to bottom."),
          required: true,
          write: (draft, order) => (draft.boot = `order=${order}`),
          render: (props) => <BootOrder config={config} {...props} />,
        },
      ],
    },
    flag("freeze", t("Start paused"), t("The guest does not run until you resume it."), "0", "PowerMgmt"),
    flag("reboot", t("Allow reboots"), t("Otherwise the guest stops when it reboots."), "1"),
  ];
}

export function hookOption(snippets: Choice[]): Option {
  return simple(
    { id: "hookscript", label: t("Hook script"), options: [{ value: "", label: t("None") }, ...snippets] },
    "root",
  );
}

export function advancedOptions(storages: Choice[], snippets: Choice[]): Option[] {
  const clocks = { "": t("Depends on the operating system"), "0": "UTC", "1": t("Local time") };
  const unset = (label: string) => ({ value: "", label });
  return [
    flag("kvm", t("Hardware virtualization"), t("Without KVM, the guest is emulated and much slower."), "1", "HWType"),
    flag("acpi", "ACPI", t("A clean shutdown and hotplug need it."), "1", "HWType"),
    flag("tablet", t("Tablet pointer"), t("Keeps the mouse pointer aligned in the console."), "1", "HWType"),
    simple({
      id: "keyboard",
      label: t("Keyboard layout"),
      options: [unset(t("Default")), ...plainChoices(keyboardLayouts)],
    }),
    simple({ id: "localtime", label: t("Clock"), options: choices(clocks) }),
    simple({
      id: "startdate",
      label: t("Initial date of the clock"),
      placeholder: t("Current time"),
      description: t("For example, 2024-06-17 or 2024-06-17T16:01:21."),
    }),
    simple({ id: "smbios1:uuid", label: "SMBIOS UUID" }, "HWType"),
    simple({ id: "migrate_downtime", label: t("Migration downtime limit (s)"), type: "decimal", placeholder: "0.1" }),
    simple({
      id: "migrate_speed",
      label: t("Migration bandwidth (MiB/s)"),
      type: "integer",
      placeholder: t("No limit"),
    }),
    simple(
      { id: "vmstatestorage", label: t("Storage for saved memory"), options: [unset(t("Automatic")), ...storages] },
      "root",
    ),
    hookOption(snippets),
    simple(
      { id: "affinity", label: t("CPU affinity"), placeholder: t("All"), description: t("Host CPUs, such as 0-3,8.") },
      "root",
    ),
    simple(
      {
        id: "hugepages",
        label: t("Huge pages"),
        options: [unset(t("None")), ...choices({ "2": "2 MiB", "1024": "1 GiB", any: t("Any size") })],
      },
      "root",
    ),
    simple({ id: "args", label: t("Additional QEMU arguments") }, "root"),
  ];
}
