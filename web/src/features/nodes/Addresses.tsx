import { Button, Checkbox, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, useCan, useGet } from "@/api";
import type { ClusterStatus, NodeStatus } from "@/api/wire";
import { t } from "@/i18n";
import { Advanced, FormDialog, Notice, openDialog, Panel, Properties, required } from "@/ui";

function AddressDialog({ node: { name: node, mgmt, cluster, online } }: { node: NodeStatus }) {
  const form = useForm({
    initialValues: { mgmt, cluster, "keep-old": false },
    validate: { mgmt: required, cluster: required },
  });
  return (
    <FormDialog
      title={t("Change the addresses of {{node}}", { node })}
      submitLabel={t("Change addresses")}
      form={form}
      onSubmit={(values) => {
        const addresses = { mgmt: values.mgmt.trim(), cluster: values.cluster.trim() };
        return online
          ? api.put(path`/sauh/nodes/${node}/addresses`, { ...addresses, "keep-old": values["keep-old"] })
          : api.put("/sauh/cluster/addresses", { ...addresses, node });
      }}
    >
      <Notice tone="warn">
        {online
          ? t(
              "The node's interfaces must already have the new addresses. Its agent restarts and stops answering at the old ones. Guests keep running.",
            )
          : t("The node is offline. This only tells the cluster at which addresses the node is now.")}
      </Notice>
      <TextInput data-autofocus label={t("Management address")} {...form.getInputProps("mgmt")} />
      <TextInput label={t("Cluster address")} {...form.getInputProps("cluster")} />
      {online && (
        <Advanced>
          <Checkbox
            label={t("The old address stays assigned for a Ceph monitor")}
            {...form.getInputProps("keep-old", { type: "checkbox" })}
          />
        </Advanced>
      )}
    </FormDialog>
  );
}

/** The addresses at which the cluster reaches a node. It also works while that node is offline. */
export function Addresses({ node }: { node: string }) {
  const can = useCan();
  const status = useGet<ClusterStatus>("/sauh/cluster/status", undefined, { enabled: can("/", "Sys.Audit") }).data;
  const row = status?.nodes?.find((one) => one.name === node);
  if (!row) return null;
  const edit = can("/", "Sys.Modify") && (
    <Button variant="default" onClick={() => openDialog(<AddressDialog node={row} />)}>
      {t("Change addresses")}
    </Button>
  );
  return (
    <Panel title={t("Addresses in the cluster")} actions={edit}>
      <Properties
        rows={[
          [t("Management address"), row.mgmt],
          [t("Cluster address"), row.cluster],
          [t("Other addresses in use"), row.aliases?.replaceAll(" ", ", ")],
        ]}
      />
    </Panel>
  );
}
