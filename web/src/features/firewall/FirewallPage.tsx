import { Button } from "@mantine/core";
import { IconWall } from "@tabler/icons-react";

import { api, path, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import { ActionMenu, AddButton, confirm, Empty, Loaded, Page, PageTabs, Panel, Status } from "@/ui";

import { Aliases, deleteAction, EntryDialog, IpSets } from "./Addresses";
import { ClusterNodeRules } from "./NodeRules";
import { Rules } from "./Rules";
import { clusterBase, type Scope, slow } from "./scope";

function SecurityGroups(scope: Scope) {
  const list = `${clusterBase}/groups`;
  const query = useGet<{ group: string; comment?: string }[]>(list, undefined, slow);
  const dialog = (
    <EntryDialog
      title={t("Add security group")}
      show={["name"]}
      send={({ name, comment }) => api.post(list, { group: name, comment })}
    />
  );
  const add = scope.mayEdit && <AddButton label={t("Add security group")} dialog={dialog} />;
  return (
    <Loaded query={query}>
      {(groups) =>
        groups.length === 0 ? (
          <Panel flush>
            <Empty icon={IconWall} title={t("No security groups")} action={add}>
              {t("A security group is a list of rules that many guests can use.")}
            </Empty>
          </Panel>
        ) : (
          <>
            {groups.map(({ group, comment }) => {
              const at = list + path`/${group}`;
              const remove = deleteAction(group, t("The group must have no rules, and no guest may use it."), () =>
                api.delete(at),
              );
              return (
                <Rules
                  key={group}
                  scope={scope}
                  list={at}
                  title={group}
                  description={comment}
                  buttons={<ActionMenu name={group} actions={[remove]} />}
                />
              );
            })}
            <div>{add}</div>
          </>
        )
      }
    </Loaded>
  );
}

export default function FirewallPage({ tab }: { tab?: string }) {
  const scope = { base: clusterBase, mayEdit: useCan()("/", "Sys.Modify") };
  const options = useGet<{ enable: number }>(`${clusterBase}/options`, undefined, slow).data;
  const enabled = Boolean(options?.enable);
  const label = enabled ? t("Disable") : t("Enable");
  const toggle = () =>
    confirm({
      title: enabled
        ? t("Disable the firewall for the whole cluster?")
        : t("Enable the firewall for the whole cluster?"),
      message: enabled
        ? t("The traffic of guests and nodes is no longer filtered. Their rules are kept.")
        : t("The rules of every guest and node whose firewall is enabled take effect at once."),
      submitLabel: label,
      danger: enabled,
      onConfirm: () => api.put(`${clusterBase}/options`, { enable: !enabled }),
    });
  return (
    <Page
      title={t("Firewall")}
      status={options && <Status tone={enabled ? "good" : "neutral"}>{enabled ? t("Enabled") : t("Disabled")}</Status>}
      description={t(
        "Shared objects, and rules for all nodes. Each guest and node has its own rules on its Firewall tab.",
      )}
      actions={
        options &&
        scope.mayEdit && (
          <Button variant="default" onClick={toggle}>
            {label}
          </Button>
        )
      }
    >
      <PageTabs
        base="/firewall"
        current={tab}
        tabs={[
          { id: "", label: t("Security groups"), content: <SecurityGroups {...scope} /> },
          { id: "aliases", label: t("Aliases"), content: <Aliases {...scope} /> },
          { id: "ipsets", label: t("IP sets"), content: <IpSets {...scope} /> },
          { id: "nodes", label: t("Node rules"), content: <ClusterNodeRules mayEdit={scope.mayEdit} /> },
        ]}
      />
    </Page>
  );
}
