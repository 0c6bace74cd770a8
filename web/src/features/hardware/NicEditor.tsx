import type { Guest } from "@/api";
import { t } from "@/i18n";
import { choices, errorText } from "@/ui";
import { BandwidthInput } from "@/ui/BandwidthInput";

import { useBridges } from "./choices";
import { freeSlot, write } from "./config";
import { Editor } from "./Editor";
import { nicModels } from "./labels";

/** Edits the NIC in a slot, or adds one. */
export function NicEditor({ guest, slot }: { guest: Guest; slot?: string }) {
  const { bridges, error } = useBridges(guest.node);
  const key = slot ?? "net";
  return (
    <Editor
      guest={guest}
      title={slot ? t("Edit NIC {{slot}}", { slot }) : t("Add NIC")}
      submitLabel={slot ? undefined : t("Add")}
      seed={slot ? undefined : { net: "virtio" }}
      fields={(current) => {
        const virtio = current(`${key}:model`) === "virtio";
        const rare = { half: true, advanced: true };
        return [
          {
            id: `${key}:bridge`,
            label: t("Bridge"),
            description: error ? errorText(error) : undefined,
            options: [...bridges, { value: "", label: t("None (NAT)") }],
            fallback: slot ? "" : bridges[0]?.value,
            half: true,
          },
          { id: `${key}:tag`, label: "VLAN", type: "integer", placeholder: t("None"), half: true },
          { id: `${key}:model`, label: t("Model"), options: choices(nicModels), half: true },
          { id: `${key}:macaddr`, label: t("MAC address"), placeholder: t("Automatic"), half: true },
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
            ...rare,
          },
          { id: `${key}:trunks`, label: t("VLAN trunks"), placeholder: "2;10-20", ...rare },
          {
            id: `${key}:mtu`,
            label: "MTU",
            type: "integer",
            placeholder: t("Same as the bridge"),
            hidden: !virtio,
            ...rare,
          },
          { id: `${key}:queues`, label: t("Queues"), type: "integer", placeholder: "1", hidden: !virtio, ...rare },
        ];
      }}
      finish={(draft, values) => {
        if (slot) return;
        const free = freeSlot(draft, "net");
        if (!free) throw new Error(t("The guest has no free slot for this device."));
        write(draft, "net:bridge", values["net:bridge"] ?? "");
        [draft[free], draft.net] = [draft.net, undefined];
      }}
    />
  );
}
