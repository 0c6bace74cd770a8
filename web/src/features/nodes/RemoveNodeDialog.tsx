import { Code, List, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useLocation } from "wouter";

import { api, ApiError, path, reloadSession, useGet, waitTask } from "@/api";
import type { NodeRemoval } from "@/api/wire";
import { plural, t } from "@/i18n";
import { DataTable, FormDialog, Loaded, noValue, Notice, Paged } from "@/ui";

const listed = (names: string[] | null) => (names?.length ? names.join(", ") : noValue);

function Consequences({ plan }: { plan: NodeRemoval }) {
  const guests = plan.guests ?? [];
  const references = plan.references ?? [];
  return (
    <>
      {guests.length > 0 && (
        <>
          <Notice
            tone="warn"
            title={plural(guests.length, "{{count}} guest becomes orphaned", "{{count}} guests become orphaned")}
          >
            {t(
              "Their configurations are kept under Guests, where you can restore them. Local disks are lost unless the machine or a replica has them.",
            )}
          </Notice>
          <Paged rows={guests}>
            {(rows) => (
              <DataTable
                label={t("Guests")}
                rows={rows}
                rowKey={({ vmid }) => String(vmid)}
                empty={null}
                columns={[
                  { title: t("Guest"), render: ({ vmid, name }) => (name ? `${vmid} (${name})` : vmid) },
                  { title: t("Local disks"), render: ({ local_disks }) => listed(local_disks) },
                  { title: t("Replicas on"), render: ({ replicas }) => listed(replicas), wide: true },
                ]}
              />
            )}
          </Paged>
        </>
      )}
      {references.length > 0 && (
        <>
          <Text size="sm">
            {t("These settings name the node. They are kept, and apply to a new node of that name.")}
          </Text>
          <List size="sm" style={{ overflowWrap: "anywhere" }}>
            {references.map(({ what, command }) => (
              <List.Item key={what}>
                {what}: <Code>{command}</Code>
              </List.Item>
            ))}
          </List>
        </>
      )}
    </>
  );
}

export function RemoveNodeDialog({ node }: { node: string }) {
  const removal = path`/sauh/cluster/nodes/${node}/removal`;
  const query = useGet<NodeRemoval>(removal, undefined, { poll: false, live: false });
  const form = useForm({ initialValues: {} });
  const [, navigate] = useLocation();
  return (
    <FormDialog
      title={t("Remove node {{node}} from the cluster?", { node })}
      size="lg"
      submitLabel={t("Remove")}
      danger
      disabled={!query.data}
      typeName={node}
      form={form}
      onSubmit={async () => {
        try {
          await waitTask(api.post(removal));
        } catch (error) {
          // The removal ends all sessions.
          if (!(error instanceof ApiError && error.status === 401)) throw error;
        }
        navigate(query.data?.guests?.length ? "/guests" : "/nodes");
        await reloadSession();
      }}
    >
      <Text size="sm">
        {t("Use this if the node will not return. Its certificate stops working, and a new node can take its name.")}{" "}
        {t("All users must log in again, including you.")}
      </Text>
      <Loaded query={query}>{(plan) => <Consequences plan={plan} />}</Loaded>
    </FormDialog>
  );
}
