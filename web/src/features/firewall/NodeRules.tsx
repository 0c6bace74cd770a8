import { Button, NativeSelect } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, useGet } from "@/api";
import { t } from "@/i18n";
import { FormDialog, Loaded, openDialog, Panel, Properties } from "@/ui";

import { actionName, actions, Rules } from "./Rules";
import { clusterBase, type Options, slow } from "./scope";

const optionsPath = `${clusterBase}/options`;
const defaultPolicy = () => t("Drop on nodes that have a rule");

function PoliciesDialog({ options }: { options: Options }) {
  const form = useForm({
    initialValues: { policy_in: String(options.policy_in ?? ""), policy_out: String(options.policy_out ?? "ACCEPT") },
  });
  return (
    <FormDialog
      title={t("Policies of all nodes")}
      submitLabel={t("Save")}
      form={form}
      onSubmit={({ policy_in, policy_out }) =>
        api.put(optionsPath, policy_in ? { policy_in, policy_out } : { delete: "policy_in", policy_out })
      }
    >
      <NativeSelect
        data-autofocus
        label={t("Incoming policy")}
        description={t(
          "Unless a rule blocks them, SSH and this page are reachable from the node's networks and the IP set management.",
        )}
        data={[{ value: "", label: defaultPolicy() }, ...actions()]}
        {...form.getInputProps("policy_in")}
      />
      <NativeSelect
        label={t("Outgoing policy")}
        description={t("Unless it is Accept, nodes need rules to reach their storage, BMCs, DNS and time servers.")}
        data={actions()}
        {...form.getInputProps("policy_out")}
      />
    </FormDialog>
  );
}

/** The policies and rules in the cluster's file, which apply to the traffic of every node. */
export function ClusterNodeRules({ mayEdit }: { mayEdit: boolean }) {
  const query = useGet<Options>(optionsPath, undefined, slow);
  return (
    <Loaded query={query}>
      {(options) => (
        <>
          <Panel
            title={t("Policies")}
            description={t("Traffic between the nodes of the cluster is always accepted.")}
            actions={
              mayEdit && (
                <Button variant="default" onClick={() => openDialog(<PoliciesDialog options={options} />)}>
                  {t("Edit policies")}
                </Button>
              )
            }
          >
            <Properties
              rows={[
                [t("Incoming policy"), options.policy_in ? actionName(String(options.policy_in)) : defaultPolicy()],
                [t("Outgoing policy"), actionName(String(options.policy_out ?? "ACCEPT"))],
              ]}
            />
          </Panel>
          <Rules
            scope={{ base: clusterBase, mayEdit, forNodes: true }}
            list={`${clusterBase}/rules`}
            title={t("Rules for all nodes")}
            description={t("They apply after a node's own rules, and not to guests.")}
          />
        </>
      )}
    </Loaded>
  );
}
