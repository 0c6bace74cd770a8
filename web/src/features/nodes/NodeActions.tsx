import { Button, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconFileText, IconPower, IconRefresh } from "@tabler/icons-react";

import { api, isActive, path, useCan, useClusterStatus, useGet, useResources } from "@/api";
import { plural, t } from "@/i18n";
import {
  ActionMenu,
  Copy,
  Dialog,
  DialogActions,
  FormDialog,
  Loaded,
  Notice,
  notify,
  openDialog,
  PlainText,
} from "@/ui";

/** What the shutdown policy does with HA-managed guests; the policy is undefined if the user may not read it. */
function haOutcome(policy: string | undefined, reboot: boolean): string {
  if (!policy) return t("HA guests follow the cluster's shutdown policy.");
  if (policy === "migrate") return t("HA guests migrate to other nodes first, and return afterwards.");
  if (policy === "freeze" || (policy === "conditional" && reboot)) return t("HA guests stop and wait for this node.");
  return reboot
    ? t("HA guests stop, and start on other nodes if this node is not back within a minute.")
    : t("HA guests stop and start on other nodes.");
}

function PowerDialog({ node, reboot }: { node: string; reboot: boolean }) {
  const form = useForm({ initialValues: {} });
  const enabled = useCan()("/", "Sys.Audit");
  const options = useGet<{ ha?: { shutdown_policy?: string } }>("/cluster/options", undefined, { enabled }).data;
  const cluster = useClusterStatus().data;
  const running = useResources().guests.filter((guest) => guest.node === node && isActive(guest));
  const managed = running.filter(({ hastate }) => hastate && hastate !== "ignored").length;
  const others = running.length - managed;
  const votes = cluster?.nodes?.find(({ name }) => name === node)?.votes ?? 0;
  return (
    <FormDialog
      title={reboot ? t("Reboot node {{node}}?", { node }) : t("Shut down node {{node}}?", { node })}
      submitLabel={reboot ? t("Reboot") : t("Shut down")}
      danger
      form={form}
      onSubmit={async () => {
        await api.post(path`/nodes/${node}/status`, { command: reboot ? "reboot" : "shutdown" });
        notify(reboot ? t("Node {{node}} is rebooting", { node }) : t("Node {{node}} is shutting down", { node }));
      }}
    >
      {running.length === 0 && (
        <Text size="sm">{t("None of the guests that you can see is running on this node.")}</Text>
      )}
      {others > 0 && (
        <Text size="sm">
          {plural(
            others,
            "{{count}} guest without HA is shut down first.",
            "{{count}} guests without HA are shut down first.",
          )}
        </Text>
      )}
      {managed > 0 && (
        <Text size="sm">
          {plural(
            managed,
            "{{count}} HA-managed guest runs on this node.",
            "{{count}} HA-managed guests run on this node.",
          )}{" "}
          {haOutcome(options && (options.ha?.shutdown_policy ?? "conditional"), reboot)}
        </Text>
      )}
      {!reboot && <Text size="sm">{t("To power the node on again, you need its power button or its BMC.")}</Text>}
      {cluster && cluster.total_votes - votes < cluster.quorum && (
        <Notice tone="bad">
          {t(
            "The cluster has no quorum without this node: changes are refused, and HA-managed guests on all nodes freeze.",
          )}
        </Notice>
      )}
      {cluster?.local === node && <Notice>{t("This page is served by that node. Continue on another node.")}</Notice>}
    </FormDialog>
  );
}

function ReportDialog({ node }: { node: string }) {
  const query = useGet<string>(path`/nodes/${node}/report`, undefined, { poll: false, live: false });
  const title = t("System report of {{node}}", { node });
  return (
    <Dialog title={title} size="xl">
      <Loaded query={query}>
        {(text) => (
          <>
            <PlainText text={text} label={title} />
            <DialogActions>
              <Copy value={text} />
            </DialogActions>
          </>
        )}
      </Loaded>
    </Dialog>
  );
}

export function NodeActions({ node }: { node: string }) {
  const can = useCan();
  const power = can(`/nodes/${node}`, "Sys.PowerMgmt");
  return (
    <>
      {power && (
        <Button
          variant="default"
          leftSection={<IconRefresh size={15} aria-hidden />}
          onClick={() => openDialog(<PowerDialog node={node} reboot />)}
        >
          {t("Reboot")}
        </Button>
      )}
      <ActionMenu
        name={node}
        outlined
        actions={[
          {
            label: t("System report"),
            icon: IconFileText,
            hidden: !can(`/nodes/${node}`, "Sys.Audit"),
            onClick: () => openDialog(<ReportDialog node={node} />),
          },
          {
            label: t("Shut down"),
            icon: IconPower,
            danger: true,
            hidden: !power,
            onClick: () => openDialog(<PowerDialog node={node} reboot={false} />),
          },
        ]}
      />
    </>
  );
}
