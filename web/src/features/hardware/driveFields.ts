import { invalid } from "@/api";
import { t } from "@/i18n";
import { type Choice, choices } from "@/ui";

import { type Config, freeSlot } from "./config";
import type { Field } from "./fields";
import { buses } from "./labels";

export function storageField(storages: Choice[], fallback = storages[0]?.value): Field {
  const none = t("No storage on this node accepts disks from you. Ask an administrator for access to one.");
  const description = storages.length === 0 ? none : undefined;
  return {
    id: "storage",
    label: t("Storage"),
    description,
    options: storages,
    fallback,
    virtual: true,
    required: true,
  };
}

export function sizeField(fallback: string): Field {
  return {
    id: "size",
    label: t("Size (GiB)"),
    type: "decimal",
    fallback,
    virtual: true,
    required: true,
    validate: (value) => (Number(value) > 0 ? undefined : t("Enter a size greater than 0.")),
    half: true,
  };
}

export function slotOn(config: Config, bus = ""): string {
  const slot = freeSlot(config, bus);
  if (!slot) throw invalid({ bus: t("This bus has no free slot. Choose another one.") });
  return slot;
}

export function busField(fallback: string, ...offered: string[]): Field {
  const options = choices(buses).filter(({ value }) => offered.includes(value));
  return { id: "bus", label: t("Bus"), options, fallback, virtual: true };
}
