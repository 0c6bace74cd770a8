import { Checkbox, NativeSelect, SimpleGrid, TextInput } from "@mantine/core";

import { read } from "@/features/hardware/config";
import { buses, firmwares } from "@/features/hardware/labels";
import { t } from "@/i18n";
import { choices, NumberInput, withCurrent } from "@/ui";

import type { SectionProps } from "./bind";
import { BridgeFields, IdentityFields } from "./commonFields";

export function MachineFields({ plan, input, created }: SectionProps) {
  const { draft, cloning } = plan;
  const clone = draft.source === "template";

  const nat = cloning.config.net0 && !read(cloning.config, "net0:bridge");
  const ownSize = clone ? t("As in the template") : t("As in the image");
  return (
    <>
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <TextInput
          data-autofocus
          label={t("Name")}
          placeholder={t("Optional")}
          autoComplete="off"
          disabled={created}
          {...input.text("name")}
        />
        <NativeSelect label={t("Node")} data={plan.nodes} disabled={created} {...input.text("node")} />
      </SimpleGrid>
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <SimpleGrid cols={2}>
          <NumberInput label={t("CPU cores")} {...input.text("cores")} />
          <NumberInput label={t("Memory (MiB)")} {...input.text("memory")} />
        </SimpleGrid>
        <BridgeFields
          input={input}
          withDhcp={plan.withDhcp}
          bridges={withCurrent([...plan.bridges, { value: "", label: nat ? "NAT" : t("No NIC") }], draft.bridge)}
        />
        <NumberInput
          label={t("Disk size (GiB)")}
          placeholder={clone || draft.source === "cloud" ? ownSize : undefined}
          description={draft.source === "cloud" && t("A larger image keeps its size.")}
          {...input.text("size")}
          allowDecimal
        />
        <NativeSelect
          label={t("Storage")}
          data={[
            ...(clone ? [{ value: "", label: t("As in the template") }] : []),
            ...plan.storages.map(({ value, label }) => ({ value, label })),
          ]}
          disabled={created || (clone && draft.mode === "linked")}
          {...input.text("storage")}
          value={clone && draft.mode === "linked" ? "" : draft.storage}
        />
      </SimpleGrid>
    </>
  );
}

export function AdvancedFields({ plan, input, created, typedId }: SectionProps & { typedId: string }) {
  const { draft } = plan;
  return (
    <SimpleGrid cols={{ base: 1, xs: 2 }}>
      <IdentityFields {...{ plan, input, typedId }} idLabel={t("VM ID")} disabled={created} />
      {draft.source !== "template" && (
        <>
          <NativeSelect label={t("Firmware")} data={choices(firmwares)} {...input.text("bios")} />
          <NativeSelect
            label={t("Disk bus")}
            data={choices(buses).filter(({ value }) => value !== "ide")}
            {...input.text("bus")}
          />
          <Checkbox label={t("Add a TPM")} {...input.flag("tpm")} />
          <Checkbox label={t("Use the QEMU guest agent")} {...input.flag("agent")} />
        </>
      )}
    </SimpleGrid>
  );
}
