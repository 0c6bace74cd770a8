import { Checkbox, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconNetwork, IconTrash } from "@tabler/icons-react";

import { api, path, useCan } from "@/api";
import type { GuestNetwork } from "@/api/wire";
import { t } from "@/i18n";
import { AddButton, confirm, DataTable, Empty, FormDialog, Loaded, Page, Panel, required, TextLink, yesNo } from "@/ui";

import { ownBase, useNetworks } from "./data";
import { NetworkStatus, worstStatus } from "./NetworkStatus";
import { PendingChanges } from "./PendingChanges";

function CreateDialog() {
  const form = useForm({ initialValues: { name: "", subnet: "", nat: true }, validate: { name: required } });
  return (
    <FormDialog
      title={t("Create a private network")}
      submitLabel={t("Create")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "name" : undefined)}
      onSubmit={({ name, subnet, nat }) =>
        api.post(`${ownBase}/networks`, { name: name.trim(), subnet: subnet.trim() || undefined, nat })
      }
    >
      <TextInput
        data-autofocus
        label={t("Name")}
        description={t("2 to 8 letters and digits, starting with a letter.")}
        {...form.getInputProps("name")}
      />
      <TextInput
        label={t("Subnet")}
        description={t("Such as 10.20.0.0/24. Leave it empty to get a free one.")}
        {...form.getInputProps("subnet")}
      />
      <Checkbox
        label={t("Let guests connect to the outside (NAT)")}
        {...form.getInputProps("nat", { type: "checkbox" })}
      />
    </FormDialog>
  );
}

const confirmRemoval = ({ name }: GuestNetwork) =>
  confirm({
    title: t("Remove network {{name}}?", { name }),
    message: t("Its subnets and the permissions on it are removed too. No guest may have a NIC in it."),
    submitLabel: t("Remove"),
    danger: true,
    onConfirm: () => api.delete(ownBase + path`/networks/${name}`),
  });

export default function NetworksPage() {
  const query = useNetworks();
  const can = useCan();
  const create = can("/sdn/zones", "SDN.Allocate") && (
    <AddButton label={t("Create network")} dialog={<CreateDialog />} />
  );
  return (
    <Page
      title={t("Networks")}
      description={t("Guest networks that span the cluster. A node's own bridges are on its Network tab.")}
      actions={create}
    >
      {can("/sdn", "SDN.Audit") && <PendingChanges mayApply={can("/sdn", "SDN.Allocate")} />}
      <Panel flush>
        <Loaded query={query}>
          {(networks) => (
            <DataTable
              label={t("Networks")}
              rows={networks}
              rowKey={({ name }) => name}
              actions={(network) => [
                {
                  label: t("Remove"),
                  icon: IconTrash,
                  danger: true,
                  hidden: !can(`/sdn/zones/${network.zone}`, "SDN.Allocate"),
                  onClick: () => confirmRemoval(network),
                },
              ]}
              empty={
                <Empty icon={IconNetwork} title={t("No guest networks")}>
                  {t("A private network gives its guests addresses, DNS names and a way out, on every node.")}
                </Empty>
              }
              columns={[
                { title: t("Name"), render: ({ name }) => <TextLink to={path`/networks/${name}`}>{name}</TextLink> },
                { title: t("Status"), render: (network) => <NetworkStatus status={worstStatus(network)} /> },
                { title: t("Subnet"), render: ({ subnet }) => subnet },
                { title: t("Zone"), render: ({ zone, type }) => `${zone} (${type})`, wide: true },
                { title: "DHCP", render: ({ dhcp }) => yesNo(dhcp), wide: true },
                { title: "NAT", render: ({ nat }) => yesNo(nat), wide: true },
              ]}
            />
          )}
        </Loaded>
      </Panel>
    </Page>
  );
}
