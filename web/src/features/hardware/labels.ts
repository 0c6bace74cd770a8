import { t } from "@/i18n";

export function osTypes(): Record<string, string> {
  return {
    l26: "Linux",
    win11: "Windows 11, 2022, 2025",
    win10: "Windows 10, 2016, 2019",
    win8: "Windows 8, 2012",
    win7: "Windows 7, 2008 R2",
    w2k8: "Windows 2008",
    wvista: "Windows Vista",
    w2k3: "Windows 2003",
    wxp: "Windows XP",
    w2k: "Windows 2000",
    l24: "Linux 2.4",
    solaris: "Solaris",
    other: t("Other"),
  };
}

export const firmwares = { seabios: "BIOS (SeaBIOS)", ovmf: "UEFI (OVMF)" };

export const buses = { virtio: "VirtIO Block", scsi: "SCSI", sata: "SATA", ide: "IDE" };

export const nicModels = {
  virtio: "VirtIO",
  e1000: "Intel E1000",
  e1000e: "Intel E1000E",
  rtl8139: "Realtek RTL8139",
  vmxnet3: "VMware vmxnet3",
};

export const scsiControllers = {
  "virtio-scsi-single": "VirtIO SCSI single",
  "virtio-scsi-pci": "VirtIO SCSI",
  lsi: "LSI 53C895A",
  lsi53c810: "LSI 53C810",
  megasas: "MegaRAID SAS",
  pvscsi: "VMware PVSCSI",
};

export function displays(): Record<string, string> {
  return {
    std: t("Standard VGA"),
    virtio: "VirtIO GPU",
    vmware: "VMware SVGA",
    cirrus: "Cirrus Logic",
    serial0: t("Serial console"),
    none: t("None"),
  };
}

export function cacheModes(): Record<string, string> {
  return {
    none: t("No cache"),
    directsync: "Direct sync",
    writethrough: "Write through",
    writeback: "Write back",
    unsafe: t("Write back (unsafe)"),
  };
}

export function watchdogActions(): Record<string, string> {
  return { reset: t("Reset"), shutdown: t("Shut down"), poweroff: t("Stop"), pause: t("Pause"), none: t("None") };
}

export const keyboardLayouts =
  "da de de-ch en-gb en-us es fi fr fr-be fr-ca fr-ch hu is it ja lt mk nl no pl pt pt-br sl sv tr".split(" ");
