import { NativeSelect, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, type Guest, guestAcl, guestLabel, useCan, useGuestConfig } from "@/api";
import { t } from "@/i18n";
import { AddButton, FormDialog, Loaded, NumberInput, Panel, required } from "@/ui";

import { ownBase, networkAcl, useForwards, useNetworks } from "./data";
import { ForwardTable } from "./ForwardTable";

function AddDialog({ guest, networks }: { guest: Guest; networks: string[] }) {
  const form = useForm({
    initialValues: { "guest-port": "", protocol: "tcp", port: "", source: "", network: networks[0] },
    validate: { "guest-port": required },
  });
  return (
    <FormDialog
      title={t("Forward a port to {{name}}", { name: guestLabel(guest) })}
      submitLabel={t("Add")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "port" : undefined)}
      onSubmit={({ port, source, ...values }) =>
        api.post(`${ownBase}/forwards`, {
          ...values,
          vmid: guest.vmid,
          port: port === "" ? undefined : port,
          source: source.trim() || undefined,
        })
      }
    >
      <NumberInput data-autofocus label={t("Guest port")} {...form.getInputProps("guest-port")} />
      <NativeSelect label={t("Protocol")} data={["tcp", "udp"]} {...form.getInputProps("protocol")} />
      <NumberInput
        label={t("Port on the nodes")}
        description={t("Leave it empty to get a free one from 22000 to 29999.")}
        {...form.getInputProps("port")}
      />
      <TextInput
        label={t("Allowed clients")}
        description={t("An address or a subnet. If it is empty, everyone who reaches a node can connect.")}
        {...form.getInputProps("source")}
      />
      {networks.length > 1 && <NativeSelect label={t("Network")} data={networks} {...form.getInputProps("network")} />}
    </FormDialog>
  );
}

export default function GuestForwardsTab({ guest }: { guest: Guest }) {
  const query = useForwards(guest.vmid);
  const can = useCan();
  const config = useGuestConfig(guest).data;
  const all = useNetworks().data;
  const nics = Object.entries(config ?? {}).filter(([key]) => /^net\d+$/.test(key));
  const networks = (all ?? [])
    .filter((network) => network.routed && can(networkAcl(network), "SDN.Use"))
    .map(({ name }) => name)
    .filter((name) => nics.some(([, nic]) => String(nic).split(",").includes(`bridge=${name}`)));
  const add = networks.length > 0 && can(guestAcl(guest), "VM.Config.Network") && (
    <AddButton label={t("Add port forward")} dialog={<AddDialog guest={guest} networks={networks} />} />
  );
  const hint =
    config && all && networks.length === 0
      ? t("To forward ports, connect a NIC to a private network on which you have the privilege SDN.Use.")
      : t("A port forward lets you reach the guest through any node, wherever it runs.");
  return (
    <Panel title={t("Port forwards")} actions={add} flush>
      <Loaded query={query}>{(forwards) => <ForwardTable forwards={forwards} hint={hint} />}</Loaded>
    </Panel>
  );
}
