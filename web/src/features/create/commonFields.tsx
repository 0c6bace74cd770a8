// The fields that the dialogs for VMs and containers have in common.
import { Checkbox, Divider, NativeSelect, SimpleGrid, Textarea, TextInput } from "@mantine/core";

import type { NodeStorage } from "@/api";
import { t } from "@/i18n";
import { type Choice, choices, href, NumberInput, TextLink } from "@/ui";

import type { Inputs } from "./bind";
import type { CommonDraft } from "./draft";

interface Props {
  input: Inputs<CommonDraft>;
}

export function StorageLink({ storage: { storage, shared, node } }: { storage: NodeStorage }) {
  return (
    <TextLink to={href.storage(storage, shared ? undefined : node)}>
      {t("Open storage {{storage}}", { storage })}
    </TextLink>
  );
}

export function BridgeFields({ input, bridges }: Props & { bridges: Choice[] }) {
  const bridge = input.text("bridge");
  return (
    <SimpleGrid cols={2}>
      <NativeSelect label={t("Bridge")} data={bridges} {...bridge} />
      <NumberInput label="VLAN" placeholder={t("None")} disabled={!bridge.value} {...input.text("tag")} />
    </SimpleGrid>
  );
}

export function AddressingField({ input }: Props) {
  return (
    <NativeSelect label="IPv4" data={choices({ dhcp: "DHCP", static: t("Static") })} {...input.text("addressing")} />
  );
}

export function AddressFields({ input }: Props) {
  return (
    <>
      <TextInput label={t("IP address")} placeholder="192.0.2.10/24" {...input.text("ip")} />
      <TextInput label={t("Gateway")} placeholder={t("Optional")} {...input.text("gw")} />
    </>
  );
}

export function DnsField({ input }: Props) {
  return <TextInput label={t("DNS servers")} placeholder={t("The node's servers")} {...input.text("nameserver")} />;
}

export function SshKeysField({ input }: Props) {
  return (
    <Textarea
      label={t("SSH public keys")}
      placeholder={t("One key per line")}
      rows={3}
      spellCheck={false}
      styles={{ input: { wordBreak: "break-all" } }}
      {...input.text("sshkeys")}
    />
  );
}

interface IdentityProps extends Props {
  plan: { pools: string[]; poolOptional: boolean };
  idLabel: string;
  /** The ID that the user has entered. The default is only a placeholder. */
  typedId: string;
  disabled?: boolean;
}

/** The ID, the pool and the tags, as two cells of a grid. */
export function IdentityFields({ input, plan, idLabel, typedId, disabled }: IdentityProps) {
  const vmid = input.text("vmid");
  return (
    <>
      <SimpleGrid cols={2}>
        <NumberInput label={idLabel} placeholder={vmid.value} disabled={disabled} {...vmid} value={typedId} />
        <NativeSelect
          label={t("Pool")}
          data={[...(plan.poolOptional ? [{ value: "", label: t("None") }] : []), ...plan.pools]}
          disabled={disabled}
          {...input.text("pool")}
        />
      </SimpleGrid>
      <TextInput label={t("Tags")} placeholder={t("Separated by spaces")} {...input.text("tags")} />
    </>
  );
}

export function StartFields({ input, plan }: Props & { plan: { mayStart: boolean; mayHa: boolean } }) {
  return (
    <>
      {(plan.mayStart || plan.mayHa) && <Divider />}
      <SimpleGrid cols={2}>
        {plan.mayStart && <Checkbox label={t("Start after creation")} {...input.flag("start")} />}
        {plan.mayHa && <Checkbox label={t("Enable HA")} {...input.flag("ha")} />}
      </SimpleGrid>
    </>
  );
}
