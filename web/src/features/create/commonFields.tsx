// The fields that the dialogs for VMs and containers have in common.
import {
  Button,
  Checkbox,
  Divider,
  FileButton,
  NativeSelect,
  SimpleGrid,
  Stack,
  Textarea,
  TextInput,
} from "@mantine/core";

import { t } from "@/i18n";
import { type Choice, choices, Notice, NumberInput } from "@/ui";

import type { Inputs } from "./bind";
import type { CommonDraft } from "./draft";

interface Props {
  input: Inputs<CommonDraft>;
}

interface NetworkProps extends Props {
  bridges: Choice[];
  /** The networks on which the cluster serves DHCP. */
  withDhcp: string[];
}

export function BridgeFields({ input, bridges, withDhcp }: NetworkProps) {
  const bridge = input.text("bridge");
  return (
    <SimpleGrid cols={2}>
      <NativeSelect
        label={t("Network")}
        data={bridges}
        description={bridge.value !== "" && !withDhcp.includes(bridge.value) && t("DHCP needs your own server here.")}
        inputWrapperOrder={["label", "input", "description", "error"]}
        {...bridge}
      />
      <NumberInput label="VLAN" placeholder={t("None")} disabled={!bridge.value} {...input.text("tag")} />
    </SimpleGrid>
  );
}

interface AvailableChoices {
  loading: boolean;
  nodes: Choice[];
  storages: Choice[];
  bridges: Choice[];
}

/** For each empty list of choices, shows the privilege that the user lacks. */
export function MissingChoices({ plan }: { plan: AvailableChoices }) {
  if (plan.loading || plan.nodes.length === 0) return null;
  return (
    <>
      {plan.storages.length === 0 && (
        <Notice tone="warn" title={t("No storage for the disk")}>
          {t(
            "You need the privilege Datastore.AllocateSpace (role PVEDatastoreUser) on a storage of this node that allows such disks.",
          )}
        </Notice>
      )}
      {plan.bridges.length === 0 && (
        <Notice tone="warn" title={t("No network for the guest")}>
          {t("You need the privilege SDN.Use (role PVESDNUser) on a network or bridge of this node.")}
        </Notice>
      )}
    </>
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

/** More than any list of public keys needs. */
const maxKeyFileBytes = 64 * 1024;

export function SshKeysField({ input, generates }: Props & { generates: boolean }) {
  const keys = input.text("sshkeys");
  const add = async (file: File | null) => {
    const text = await file?.slice(0, maxKeyFileBytes).text();
    if (text) keys.onChange([keys.value.trim(), text.trim()].filter(Boolean).join("\n"));
  };
  return (
    <Stack gap={6}>
      <Textarea
        label={t("SSH public keys")}
        description={
          generates && t("This browser remembers them. Without a key or a password, you get a generated password.")
        }
        placeholder={t("One key per line")}
        rows={3}
        spellCheck={false}
        styles={{ input: { wordBreak: "break-all" } }}
        {...keys}
      />
      <FileButton
        onChange={(file) => void add(file)}
        accept=".pub,text/plain"
        inputProps={{ "aria-label": t("Key file") }}
      >
        {(button) => (
          <Button variant="default" size="xs" style={{ alignSelf: "start" }} {...button}>
            {t("Add a key from a file")}
          </Button>
        )}
      </FileButton>
    </Stack>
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
