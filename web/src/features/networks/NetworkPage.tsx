import { TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconTrash } from "@tabler/icons-react";

import { api, path, useCan } from "@/api";
import type { GuestNetwork, NetworkAddress } from "@/api/wire";
import { t } from "@/i18n";
import {
  AddButton,
  confirm,
  DataTable,
  Empty,
  FormDialog,
  GuestLink,
  Loaded,
  NotFound,
  Page,
  Panel,
  Properties,
  required,
  yesNo,
} from "@/ui";

import { base, networkAcl, useAddresses, useForwards, useNetworks } from "./data";
import { ForwardTable } from "./ForwardTable";
import { NetworkStatus, worstStatus } from "./NetworkStatus";

const ipsPath = (network: GuestNetwork) => base + path`/vnets/${network.name}/ips`;

function ReserveDialog({ network }: { network: GuestNetwork }) {
  const form = useForm({ initialValues: { ip: "", mac: "" }, validate: { ip: required } });
  return (
    <FormDialog
      title={t("Reserve an address in {{name}}", { name: network.name })}
      submitLabel={t("Reserve")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "ip" : undefined)}
      onSubmit={({ ip, mac }) =>
        api.post(ipsPath(network), { zone: network.zone, ip: ip.trim(), mac: mac.trim() || undefined })
      }
    >
      <TextInput data-autofocus label={t("IP address")} {...form.getInputProps("ip")} />
      <TextInput
        label={t("MAC address")}
        description={t("The NIC that gets the address. Leave it empty for an address that you set inside a guest.")}
        {...form.getInputProps("mac")}
      />
    </FormDialog>
  );
}

function UsedBy({ address }: { address: NetworkAddress }) {
  if (address.vmid) return <GuestLink vmid={address.vmid} />;
  if (address.node) return t("Node {{node}}", { node: address.node });
  return address.gateway ? t("Gateway") : null;
}

function Addresses({ network }: { network: GuestNetwork }) {
  const query = useAddresses();
  const mayEdit = useCan()(networkAcl(network), "SDN.Allocate");
  const reserve = mayEdit && network.subnet && (
    <AddButton secondary label={t("Reserve address")} dialog={<ReserveDialog network={network} />} />
  );
  const release = ({ ip }: NetworkAddress) =>
    confirm({
      title: t("Release {{address}}?", { address: ip }),
      message: t("A running guest that has the address keeps it. Otherwise any guest can get it."),
      submitLabel: t("Release"),
      onConfirm: () => api.delete(ipsPath(network), { zone: network.zone, ip }),
    });
  return (
    <Panel title={t("Addresses")} actions={reserve} flush>
      <Loaded query={query}>
        {(addresses) => (
          <DataTable
            label={t("Addresses")}
            rows={addresses.filter(({ vnet }) => vnet === network.name)}
            rowKey={({ ip }) => ip}
            empty={<Empty title={t("No addresses")} />}
            actions={(address) => [
              {
                label: t("Release"),
                icon: IconTrash,
                hidden: !mayEdit || !address.reserved,
                onClick: () => release(address),
              },
            ]}
            columns={[
              { title: t("IP address"), render: ({ ip }) => ip },
              { title: t("Used by"), render: (address) => <UsedBy address={address} /> },
              { title: t("MAC address"), render: ({ mac }) => mac, wide: true },
              { title: t("Reserved"), render: ({ reserved }) => yesNo(reserved), wide: true },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

function Details({ network }: { network: GuestNetwork }) {
  const forwards = useForwards();
  return (
    <>
      <Panel title={t("Settings")}>
        <Properties
          rows={[
            [t("Zone"), `${network.zone} (${network.type})`],
            [network.type === "vlan" ? "VLAN" : "VNI", network.tag],
            [t("Subnet"), network.subnet],
            [t("Gateway"), network.gateway],
            ["DHCP", yesNo(network.dhcp)],
            ["NAT", yesNo(network.nat)],
            [t("DNS domain"), network.domain],
          ]}
        />
      </Panel>
      <Panel title={t("Nodes")} flush>
        <DataTable
          label={t("Nodes")}
          rows={network.nodes ?? []}
          rowKey={({ node }) => node}
          empty={null}
          columns={[
            { title: t("Node"), render: ({ node }) => node },
            { title: t("Status"), render: ({ status }) => <NetworkStatus status={status} /> },
            { title: t("Message"), render: ({ message }) => message },
          ]}
        />
      </Panel>
      <Addresses network={network} />
      {network.routed && (
        <Panel title={t("Port forwards")} flush>
          <Loaded query={forwards}>
            {(all) => (
              <ForwardTable
                forwards={all.filter((forward) => forward.network === network.name)}
                hint={t("Add one on a guest's Port forwards tab.")}
              />
            )}
          </Loaded>
        </Panel>
      )}
    </>
  );
}

export default function NetworkPage({ name }: { name: string }) {
  const query = useNetworks();
  const network = query.data?.find((one) => one.name === name);
  return (
    <Page title={name} status={network && <NetworkStatus status={worstStatus(network)} />}>
      <Loaded query={query}>
        {() => (network ? <Details network={network} /> : <NotFound title={t("Network not found")} />)}
      </Loaded>
    </Page>
  );
}
