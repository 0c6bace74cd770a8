// The fields that the NICs of VMs and containers have in common.
import { t } from "@/i18n";
import { BandwidthInput } from "@/ui/BandwidthInput";

import type { Field } from "./fields";

export function vlanField(key: string): Field {
  return { id: `${key}:tag`, label: "VLAN", type: "integer", placeholder: t("None"), half: true };
}

export function linkFields(key: string): Field[] {
  const advanced = { half: true, advanced: true };
  return [
    { id: `${key}:firewall`, label: t("Apply the guest's firewall rules"), type: "check" },
    { id: `${key}:link_down`, label: t("Disconnect the link"), type: "check" },
    {
      id: `${key}:rate`,
      label: t("Bandwidth limit (MiB/s)"),
      render: (props) => (
        <BandwidthInput
          {...props}
          unit="MB"
          placeholder={t("No limit")}
          onChange={(rate) => props.onChange(String(rate))}
        />
      ),
      ...advanced,
    },
    { id: `${key}:trunks`, label: t("VLAN trunks"), placeholder: "2;10-20", ...advanced },
  ];
}
