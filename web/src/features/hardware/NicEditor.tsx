import type { Guest } from "@/api";
import { t } from "@/i18n";
import { choices, errorText } from "@/ui";

import { useBridges } from "./choices";
import { freeSlot, write } from "./config";
import { Editor } from "./Editor";
import { nicModels } from "./labels";
import { linkFields, vlanField } from "./nicFields";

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
        const advanced = { half: true, advanced: true };
        return [
          {
            id: `${key}:bridge`,
            label: t("Bridge"),
            description: error ? errorText(error) : undefined,
            options: [...bridges, { value: "", label: t("None (NAT)") }],
            fallback: slot ? "" : bridges[0]?.value,
            half: true,
          },
          vlanField(key),
          { id: `${key}:model`, label: t("Model"), options: choices(nicModels), half: true },
          { id: `${key}:macaddr`, label: t("MAC address"), placeholder: t("Automatic"), half: true },
          ...linkFields(key),
          {
            id: `${key}:mtu`,
            label: "MTU",
            type: "integer",
            placeholder: t("Same as the bridge"),
            hidden: !virtio,
            ...advanced,
          },
          { id: `${key}:queues`, label: t("Queues"), type: "integer", placeholder: "1", hidden: !virtio, ...advanced },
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
