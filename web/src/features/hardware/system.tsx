import {
  IconAdjustments,
  IconBox,
  IconCpu,
  IconDeviceDesktop,
  IconDeviceSdCard,
  IconSitemap,
} from "@tabler/icons-react";

import { t } from "@/i18n";
import { labelOf } from "@/ui";

import type { Context } from "./devices";
import { firmwares, scsiControllers } from "./labels";
import type { Setting } from "./SettingsTable";
import { cpuSummary, displaySummary, machineSummary, memorySummary } from "./summaries";
import { CpuEditor, DisplayEditor, FirmwareEditor, MachineEditor, MemoryEditor, ScsiEditor } from "./systemEditors";

export function systemSettings({ guest, may }: Context): Setting[] {
  return [
    {
      label: "CPU",
      icon: IconCpu,
      keys: ["cores", "sockets", "smp", "vcpus", "cpu", "cpulimit", "cpuunits", "numa"],
      summary: cpuSummary,
      allowed: may("CPU"),
      editor: <CpuEditor guest={guest} />,
    },
    {
      label: t("Memory"),
      icon: IconDeviceSdCard,
      keys: ["memory", "balloon", "shares", "allow-ksm"],
      summary: memorySummary,
      allowed: may("Memory"),
      editor: <MemoryEditor guest={guest} />,
    },
    {
      label: t("Firmware"),
      icon: IconAdjustments,
      keys: ["bios"],
      summary: (config) => labelOf(firmwares, config.bios ?? "seabios"),
      allowed: may("Options"),
      editor: <FirmwareEditor guest={guest} />,
    },
    {
      label: t("Machine type"),
      icon: IconBox,
      keys: ["machine"],
      summary: machineSummary,
      allowed: may("HWType"),
      editor: <MachineEditor guest={guest} />,
    },
    {
      label: t("Display"),
      icon: IconDeviceDesktop,
      keys: ["vga"],
      summary: displaySummary,
      allowed: may("HWType"),
      editor: <DisplayEditor guest={guest} />,
    },
    {
      label: t("SCSI controller"),
      icon: IconSitemap,
      keys: ["scsihw"],
      summary: (config) => labelOf(scsiControllers, config.scsihw ?? "lsi"),
      allowed: may("HWType"),
      editor: <ScsiEditor guest={guest} />,
    },
  ];
}
