import { Checkbox, NativeSelect, SimpleGrid, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, setOrDelete } from "@/api";
import { t } from "@/i18n";
import { Advanced, changedOnly, FormDialog, NumberInput, required } from "@/ui";

export interface Interface {
  iface: string;
  type: string;
  /** Set if the interfaces file defines the interface. */
  priority?: number;
  /** The sourced file that defines it. */
  file?: string;
  active?: number;
  autostart?: number;
  method?: string;
  method6?: string;
  mtu?: string;
  cidr?: string;
  cidr6?: string;
  gateway?: string;
  gateway6?: string;
  comments?: string;
  bridge_ports?: string;
  bridge_vlan_aware?: number;
  bridge_vids?: string;
  slaves?: string;
  bond_mode?: string;
  "bond-primary"?: string;
  bond_xmit_hash_policy?: string;
  "vlan-id"?: string;
  "vlan-raw-device"?: string;
}

const modes = ["active-backup", "802.3ad", "balance-rr", "balance-xor", "broadcast", "balance-tlb", "balance-alb"];
const hasPrimary = (mode: string) => ["active-backup", "balance-tlb", "balance-alb"].includes(mode);
const hasHash = (mode: string) => ["802.3ad", "balance-xor", "balance-tlb"].includes(mode);

/** The interfaces of these types that have no address and belong to no bridge or bond. */
function freePorts(all: Interface[], types: string[]): string[] {
  const used = new Set(all.flatMap((one) => (one.bridge_ports ?? one.slaves ?? "").split(" ")));
  return all
    .filter((one) => types.includes(one.type) && !used.has(one.iface) && !one.cidr && !one.cidr6)
    .map(({ iface }) => iface);
}

function freeName(prefix: string, all: Interface[]): string {
  const taken = new Set(all.map(({ iface }) => iface));
  let number = 0;
  while (taken.has(`${prefix}${number}`)) number++;
  return `${prefix}${number}`;
}

/** The list also shows addresses that the file does not set, such as one from DHCP. The form does not. */
function initialValues(type: string, all: Interface[], old?: Interface) {
  const v4 = old?.priority && old.method === "static" ? old : undefined;
  const v6 = old?.priority && old.method6 === "static" ? old : undefined;
  return {
    iface: old?.iface ?? (type === "vlan" ? "" : freeName(type === "bond" ? "bond" : "vmbr", all)),
    autostart: !old || old.autostart === 1,
    cidr: v4?.cidr ?? "",
    gateway: v4?.gateway ?? "",
    cidr6: v6?.cidr6 ?? "",
    gateway6: v6?.gateway6 ?? "",
    mtu: old?.mtu ? Number(old.mtu) : "",
    comments: old?.comments?.trim().replaceAll("\n", " ") ?? "",
    bridge_ports: old?.bridge_ports ?? "",
    bridge_vlan_aware: old?.bridge_vlan_aware === 1,
    bridge_vids: old?.bridge_vids ?? "",
    slaves: old?.slaves ?? "",
    bond_mode: old?.bond_mode ?? (type === "bond" ? "active-backup" : ""),
    "bond-primary": old?.["bond-primary"] ?? "",
    bond_xmit_hash_policy: old?.bond_xmit_hash_policy ?? "",
    "vlan-id": old?.["vlan-id"] ? Number(old["vlan-id"]) : "",
    "vlan-raw-device": old?.["vlan-raw-device"] ?? "",
  };
}

interface Props {
  node: string;
  type: string;
  all: Interface[];
  /** The interface to edit; without it, the dialog creates one. */
  old?: Interface;
}

export function InterfaceDialog({ node, type, all, old }: Props) {
  const form = useForm({ initialValues: initialValues(type, all, old), validate: { iface: required } });
  const { bond_mode: mode, bridge_vlan_aware: aware, iface: name } = form.values;
  const namedVlan = name.includes(".");
  const ports = freePorts(all, type === "bridge" ? ["eth", "bond", "vlan"] : ["eth"]).join(", ");
  const portsHint = ports
    ? t("Separate names with spaces. Not in use: {{ports}}", { ports })
    : t("Separate names with spaces. All NICs are in use.");
  const titles: Record<string, string> = { bridge: t("Create bridge"), bond: t("Create bond"), vlan: t("Create VLAN") };

  const save = ({ iface, ...values }: typeof form.values) => {
    const hidden = [
      !aware && "bridge_vids",
      !hasPrimary(mode) && "bond-primary",
      !hasHash(mode) && "bond_xmit_hash_policy",
      namedVlan && "vlan-id",
      namedVlan && "vlan-raw-device",
    ];
    const shown = Object.fromEntries(
      Object.entries(values)
        .filter(([key]) => !hidden.includes(key))
        .map(([key, value]) => [key, typeof value === "string" ? value.trim() : value]),
    );
    if (old) return api.put(path`/nodes/${node}/network/${iface}`, { type, ...setOrDelete(changedOnly(form, shown)) });
    return api.post(path`/nodes/${node}/network`, { iface: iface.trim(), type, ...setOrDelete(shown, {}) });
  };

  return (
    <FormDialog
      title={old ? t("Edit interface {{name}}", { name: old.iface }) : (titles[type] ?? type)}
      submitLabel={old ? t("Save") : t("Create")}
      size="lg"
      form={form}
      onSubmit={save}
    >
      {!old && (
        <TextInput
          data-autofocus
          label={t("Name")}
          description={type === "vlan" && t("A name such as bond0.20 sets the parent interface and the VLAN ID.")}
          {...form.getInputProps("iface")}
        />
      )}
      {type === "bridge" && (
        <>
          <TextInput label={t("Ports")} description={portsHint} {...form.getInputProps("bridge_ports")} />
          <Checkbox label={t("VLAN-aware")} {...form.getInputProps("bridge_vlan_aware", { type: "checkbox" })} />
          {aware && <TextInput label={t("VLAN IDs")} placeholder="2-4094" {...form.getInputProps("bridge_vids")} />}
        </>
      )}
      {type === "bond" && (
        <>
          <TextInput label={t("Ports")} description={portsHint} {...form.getInputProps("slaves")} />
          <SimpleGrid cols={{ base: 1, xs: 2 }}>
            <NativeSelect
              label={t("Bond mode")}
              data={modes.map((value) => ({ value, label: value === "802.3ad" ? "802.3ad (LACP)" : value }))}
              {...form.getInputProps("bond_mode")}
            />
            {hasPrimary(mode) && <TextInput label={t("Preferred port")} {...form.getInputProps("bond-primary")} />}
            {hasHash(mode) && (
              <NativeSelect
                label={t("Hash policy")}
                data={[{ value: "", label: t("Default") }, "layer2", "layer2+3", "layer3+4"]}
                {...form.getInputProps("bond_xmit_hash_policy")}
              />
            )}
          </SimpleGrid>
        </>
      )}
      {type === "vlan" && !namedVlan && (
        <SimpleGrid cols={{ base: 1, xs: 2 }}>
          <TextInput label={t("Parent interface")} {...form.getInputProps("vlan-raw-device")} />
          <NumberInput label={t("VLAN ID")} {...form.getInputProps("vlan-id")} />
        </SimpleGrid>
      )}
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <TextInput
          data-autofocus={old && true}
          label={t("IPv4 address with prefix")}
          placeholder={old?.method === "dhcp" ? "DHCP" : "192.0.2.11/24"}
          {...form.getInputProps("cidr")}
        />
        <TextInput label={t("IPv4 gateway")} {...form.getInputProps("gateway")} />
        <TextInput label={t("IPv6 address with prefix")} {...form.getInputProps("cidr6")} />
        <TextInput label={t("IPv6 gateway")} {...form.getInputProps("gateway6")} />
      </SimpleGrid>
      <Checkbox
        label={t("Autostart")}
        description={t("Brings the interface up at boot and when changes are applied.")}
        {...form.getInputProps("autostart", { type: "checkbox" })}
      />
      <TextInput label={t("Comment")} {...form.getInputProps("comments")} />
      <Advanced>
        <NumberInput label="MTU" placeholder="1500" {...form.getInputProps("mtu")} />
      </Advanced>
    </FormDialog>
  );
}
