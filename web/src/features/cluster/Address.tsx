import { Anchor, Button, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, useCan, useGet } from "@/api";
import type { ClusterAddressStatus } from "@/api/wire";
import { t } from "@/i18n";
import {
  confirm,
  CopyBlock,
  Empty,
  FormDialog,
  Loaded,
  NodeLink,
  openDialog,
  Panel,
  Properties,
  required,
  sentence,
  Status,
} from "@/ui";

const addressPath = "/sauh/cluster/address";

export const useClusterAddress = () => useGet<ClusterAddressStatus>(addressPath, undefined, { poll: 2000 });

function AddressDialog({ status }: { status: ClusterAddressStatus }) {
  const form = useForm({
    initialValues: { address: status.address, name: status.name ?? "" },
    validate: { address: required },
  });
  return (
    <FormDialog
      title={t("Set the cluster address")}
      submitLabel={t("Save")}
      form={form}
      onSubmit={({ address, name }) => api.put(addressPath, { address: address.trim(), name: name.trim() })}
    >
      <TextInput
        data-autofocus
        label={t("IP address")}
        description={t("An unused address in the nodes' management subnet.")}
        placeholder="192.168.1.10/24"
        {...form.getInputProps("address")}
      />
      <TextInput
        label={t("DNS name")}
        description={t("Optional. Create its DNS record yourself.")}
        placeholder="cloud.example.com"
        {...form.getInputProps("name")}
      />
      {status.address && (
        <Text size="sm" c="dimmed">
          {t("A change replaces the certificate. If you use this address now, open the new one afterwards.")}
        </Text>
      )}
    </FormDialog>
  );
}

export function Address() {
  const query = useClusterAddress();
  const mayEdit = useCan()("/", "Sys.Modify");
  const status = query.data;
  const remove = () =>
    confirm({
      title: t("Remove the cluster address {{address}}?", { address: status?.address ?? "" }),
      message: t("Browsers and clients that use it must connect to a node's own address."),
      submitLabel: t("Remove"),
      danger: true,
      onConfirm: () => api.delete(addressPath),
    });
  const actions = mayEdit && status && (
    <>
      {status.address && (
        <Button variant="default" onClick={remove}>
          {t("Remove")}
        </Button>
      )}
      <Button onClick={() => openDialog(<AddressDialog status={status} />)}>{t("Set address")}</Button>
    </>
  );
  return (
    <Panel
      title={t("Cluster address")}
      description={t("One node holds it. It moves when that node fails or is drained.")}
      actions={actions}
    >
      <Loaded query={query}>
        {({ address, url, holder, fingerprint, problems }) =>
          address ? (
            <Properties
              rows={[
                [t("IP address"), address],
                [
                  "URL",
                  <Anchor key="url" href={url} size="sm">
                    {url}
                  </Anchor>,
                ],
                [t("Held by"), holder ? <NodeLink node={holder} /> : <Status tone="bad">{t("No node")}</Status>],
                ...Object.entries(problems ?? {}).map(([node, why]): [string, string] => [
                  t("Not on {{node}}", { node }),
                  sentence(why),
                ]),
                [t("SHA-256 fingerprint"), fingerprint && <CopyBlock value={fingerprint} />],
              ]}
            />
          ) : (
            <Empty title={t("No cluster address")}>
              {t("With one, bookmarks and clients keep working when a node fails.")}
            </Empty>
          )
        }
      </Loaded>
    </Panel>
  );
}
