import { byName, type Guest, path, useGet } from "@/api";
import { t } from "@/i18n";
import { choices, plainChoices } from "@/ui";

import { read } from "./config";
import { Editor } from "./Editor";
import type { Field } from "./fields";
import { displays, firmwares, scsiControllers, watchdogActions } from "./labels";
import { defaultCpu } from "./summaries";

interface Props {
  guest: Guest;
}

function useCapabilities<T>(guest: Guest, name: string): T[] {
  const apiPath = path`/nodes/${guest.node}/capabilities/qemu/${name}`;
  return useGet<T[]>(apiPath, undefined, { poll: false, live: false }).data ?? [];
}

export function cpuShareFields(): Field[] {
  const advanced = { half: true, advanced: true };
  return [
    { id: "cpulimit", label: t("Limit (CPUs)"), type: "decimal", placeholder: t("No limit"), ...advanced },
    { id: "cpuunits", label: t("Weight"), type: "integer", placeholder: "100", ...advanced },
  ];
}

export function CpuEditor({ guest }: Props) {
  const models = useCapabilities<{ name: string }>(guest, "cpu").map(({ name }) => name);
  const count = { type: "integer", half: true } as const;
  return (
    <Editor
      guest={guest}
      title={t("Edit CPU")}
      fields={(_, config) => [
        { id: "cores", label: t("Cores per socket"), ...count, fallback: "1", required: true },
        { id: "sockets", label: t("Sockets"), ...count, fallback: config.smp ?? "1", required: true },
        {
          id: "cpu:cputype",
          label: t("Model"),
          description: t("The model host is the fastest, but needs identical CPUs for live migration."),
          options: plainChoices([...new Set([defaultCpu, "host", ...models])]),
          fallback: defaultCpu,
        },
        { id: "vcpus", label: t("vCPUs plugged in"), ...count, placeholder: t("All"), advanced: true },
        { id: "cpu:flags", label: t("CPU flags"), placeholder: "+aes;-pcid", half: true, advanced: true },
        ...cpuShareFields(),
        { id: "numa", label: "NUMA", description: t("Memory hotplug needs it."), type: "check", advanced: true },
      ]}
      finish={(draft) => {
        if (draft.cpu && !read(draft, "cpu:cputype")) draft.cpu = `${defaultCpu},${draft.cpu}`;
      }}
    />
  );
}

export function MemoryEditor({ guest }: Props) {
  return (
    <Editor
      guest={guest}
      title={t("Edit memory")}
      fields={(current) => {
        const memory = current("memory:current") || "512";
        const ballooning = current("ballooning") ? current("ballooning") === "1" : current("balloon") !== "0";
        return [
          { id: "memory:current", label: t("Memory (MiB)"), type: "integer", fallback: "512", required: true },
          {
            id: "ballooning",
            label: t("Ballooning"),
            description: t("Lets a node that is low on memory reclaim some from the guest."),
            type: "check",
            read: (config) => (config.balloon === "0" ? "0" : "1"),
            write: (config, on) => (config.balloon = on === "1" ? undefined : "0"),
          },
          {
            id: "balloon",
            label: t("Minimum memory (MiB)"),
            type: "integer",
            placeholder: memory,
            read: (config) => (config.balloon === "0" ? "" : (config.balloon ?? "")),
            validate: (value) =>
              Number(value) > Number(memory) ? t("The minimum cannot be more than the memory.") : undefined,
            hidden: !ballooning,
          },
          {
            id: "shares",
            label: t("Weight"),
            type: "integer",
            placeholder: "1000",
            advanced: true,
            hidden: !ballooning,
          },
          { id: "allow-ksm", label: t("Allow deduplication (KSM)"), type: "check", fallback: "1", advanced: true },
        ];
      }}
    />
  );
}

export function FirmwareEditor({ guest }: Props) {
  return (
    <Editor
      guest={guest}
      title={t("Edit firmware")}
      fields={(current, config) => [
        {
          id: "bios",
          label: t("Firmware"),
          description:
            current("bios") === "ovmf" && !config.efidisk0
              ? t("Also add an EFI disk, or the UEFI settings are lost when the guest stops.")
              : t("An installed system may not boot with other firmware."),
          options: choices(firmwares),
          fallback: "seabios",
        },
      ]}
    />
  );
}

export function MachineEditor({ guest }: Props) {
  const versions = useCapabilities<{ id: string }>(guest, "machines")
    .map(({ id }) => id)
    .sort((a, b) => byName(b, a));
  const latest = choices({ pc: `i440FX, ${t("latest version")}`, q35: `Q35, ${t("latest version")}` });
  return (
    <Editor
      guest={guest}
      title={t("Edit machine type")}
      fields={[
        {
          id: "machine:type",
          label: t("Machine type"),
          options: [...latest, ...plainChoices(versions)],
          fallback: "pc",
        },
        {
          id: "machine:viommu",
          label: "vIOMMU",
          options: choices({ "": t("None"), virtio: "VirtIO", intel: "Intel (Q35)" }),
          advanced: true,
        },
      ]}
    />
  );
}

export function DisplayEditor({ guest }: Props) {
  return (
    <Editor
      guest={guest}
      title={t("Edit display")}
      fields={(current) => [
        { id: "vga:type", label: t("Display"), options: choices(displays()), fallback: "std" },
        {
          id: "vga:memory",
          label: t("Memory (MiB)"),
          type: "integer",
          placeholder: t("Default"),
          hidden: /^(serial|none)/.test(current("vga:type")),
        },
      ]}
    />
  );
}

export function ScsiEditor({ guest }: Props) {
  return (
    <Editor
      guest={guest}
      title={t("Edit SCSI controller")}
      fields={[
        {
          id: "scsihw",
          label: t("SCSI controller"),
          description: t("VirtIO SCSI single is recommended. The guest needs a driver for the controller."),
          options: choices(scsiControllers),
          fallback: "lsi",
        },
      ]}
    />
  );
}

export function RngEditor({ guest, add }: Props & { add?: boolean }) {
  return (
    <Editor
      guest={guest}
      title={add ? t("Add random number generator") : t("Edit random number generator")}
      submitLabel={add ? t("Add") : undefined}
      seed={add ? { rng0: "/dev/urandom" } : undefined}
      fields={[
        { id: "rng0:source", label: t("Source"), options: plainChoices(["/dev/urandom", "/dev/random", "/dev/hwrng"]) },
        { id: "rng0:max_bytes", label: t("Bytes per period"), type: "integer", placeholder: "1024", half: true },
        { id: "rng0:period", label: t("Period (ms)"), type: "integer", placeholder: "1000", half: true },
      ]}
    />
  );
}

export function WatchdogEditor({ guest, add }: Props & { add?: boolean }) {
  return (
    <Editor
      guest={guest}
      title={add ? t("Add watchdog") : t("Edit watchdog")}
      submitLabel={add ? t("Add") : undefined}
      seed={add ? { watchdog: "i6300esb,action=reset" } : undefined}
      fields={[
        {
          id: "watchdog:model",
          label: t("Model"),
          options: plainChoices(["i6300esb", "ib700"]),
          fallback: "i6300esb",
          half: true,
        },
        {
          id: "watchdog:action",
          label: t("Action on expiry"),
          options: choices(watchdogActions()),
          fallback: "reset",
          half: true,
        },
      ]}
    />
  );
}
