import { t } from "@/i18n";
import { Notice, sentence } from "@/ui";

import type { Warning } from "./metadata";

function warningText({ type, key = "", value = "", message }: Warning): string {
  const names = { key, value };
  const texts: Record<string, string> = {
    "cdrom-image-ignored": t("CD-ROM drive {{key}} is empty: the image {{value}} is not imported.", names),
    "controller-replaced": t(
      "Disk {{key}} was on another controller ({{value}}). The guest needs a driver for the new one.",
      names,
    ),
    "default-configuration": t("The appliance offers several configurations. Its default is used: {{value}}", names),
    "devices-ignored": t("Devices that are not imported: {{value}}", names),
    "disk-size-differs": t(
      "Disk {{key}} gets the size of its image. Resize it if you need the declared {{value}}.",
      names,
    ),
    "efi-state-lost": t("UEFI variables are not imported. You may have to add the boot entry again."),
    "invalid-value": t("The appliance's value for {{key}} is invalid and is not imported: {{value}}", names),
    "license-not-shown": t("The descriptor contains a license agreement. Read it before you use the appliance."),
    "new-mac-address": t("NICs that get a new MAC address: {{value}}", names),
    "nic-model-replaced": t("The NIC model {{value}} is not available, so {{key}} becomes an Intel E1000.", names),
    "nvme-unsupported": t("NVMe is not available, so that disk becomes {{key}}.", names),
    "properties-ignored": t(
      "OVF properties are not passed to the guest (a cloud image can use cloud-init): {{value}}",
      names,
    ),
    "serial-port-socket-only": t(
      "Serial port {{key}} is connected to a socket, not to its original device or file.",
      names,
    ),
    "settings-ignored": t("Settings that are not imported: {{value}}", names),
  };
  return texts[type] ?? sentence(message);
}

/** How the guest will differ from the appliance. */
export function Warnings({ warnings }: { warnings: Warning[] }) {
  if (warnings.length === 0) return null;
  return (
    <Notice tone="warn" title={t("Differences from the appliance")}>
      <ul style={{ margin: "2px 0 0", paddingInlineStart: 18, overflowWrap: "anywhere" }}>
        {warnings.map((warning) => (
          <li key={`${warning.type} ${warning.key}`}>{warningText(warning)}</li>
        ))}
      </ul>
    </Notice>
  );
}
