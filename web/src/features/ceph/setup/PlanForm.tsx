import { Button, Checkbox, Group, Input, SimpleGrid, Stack, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { Link } from "wouter";

import { useIsRoot } from "@/api";
import { useStorageConfigs } from "@/features/storage/storages";
import { t } from "@/i18n";
import { FormError, Notice, Panel, useSubmit } from "@/ui";

import { ReplicaFields, validateMinSize, validatePoolName, validateSize } from "../poolFields";
import { cephStorages } from "../reports";
import { type CephNode, daemonName, useCephNodes } from "../state";
import { UnusedDisks } from "../UnusedDisks";
import { type Plan, savePlan } from "./plan";

interface PlanFormProps {
  initial: Plan;
  /** The server's errors from the last attempt, by field. */
  errors: Record<string, string>;
  /** The configuration exists, so its settings can no longer be chosen. */
  initialized: boolean;
  onReview: (plan: Plan) => void;
}

function validateNetwork(network: string): string | null {
  return /^[\da-f.:]+\/\d{1,3}$/i.test(network) ? null : t("Enter a network in CIDR notation, such as 10.0.2.0/24.");
}

const hasDaemon = ({ state }: CephNode, kind: string) => !!state?.daemons.some((daemon) => daemon.kind === kind);

export function PlanForm({ initial, errors, initialized, onReview }: PlanFormProps) {
  const { nodes } = useCephNodes();
  const isRoot = useIsRoot();
  const storages = useStorageConfigs().data ?? [];
  const osdNodes = ({ disks }: Plan) => nodes.filter((node) => hasDaemon(node, "osd") || disks[node.name]?.length);
  const isTaken = (name: string) =>
    storages.some((one) => one.storage === name && !cephStorages([one]).some(({ pool }) => pool === name));
  const atLeastOne = (chosen: string[]) => (chosen.length > 0 ? null : t("Choose at least one node."));
  const form = useForm<Plan>({
    initialValues: initial,
    initialErrors: errors,
    validate: {
      network: validateNetwork,
      "cluster-network": (network) => (network === "" ? null : validateNetwork(network)),
      monitors: atLeastOne,
      managers: atLeastOne,
      name: (name) => (isTaken(name) ? t("A storage with this name already exists.") : validatePoolName(name)),
      size: (size, plan) => validateSize(size, osdNodes(plan).length),
      min_size: validateMinSize,
    },
  });
  const { submit, error } = useSubmit({ form, onSubmit: async (plan) => onReview(plan) });
  const plan = form.values;

  const nodeChoice = (field: "monitors" | "managers", kind: string, label: string, description: string) => (
    <Checkbox.Group label={label} description={description} {...form.getInputProps(field)}>
      <Group gap="10px 20px" my={6}>
        {nodes.map((node) => (
          <Checkbox
            key={node.name}
            value={node.name}
            label={node.name}
            disabled={plan[field].includes(node.name) ? hasDaemon(node, kind) : !node.state?.installed}
          />
        ))}
      </Group>
    </Checkbox.Group>
  );
  const chooseDisks = (node: string) => (disks: string[]) => {
    form.setFieldValue("disks", { ...plan.disks, [node]: disks });
    form.clearFieldError("size");
  };

  return (
    <form onSubmit={submit} noValidate>
      <Stack maw={880}>
        {!isRoot && (
          <Notice tone="warn" title={t("Only root@pam can create OSDs")}>
            {t("Log in as root@pam to choose disks.")}
          </Notice>
        )}
        <Panel
          title={t("1. Network and memory")}
          description={initialized && t("Ceph is already initialized with these settings.")}
        >
          <Stack>
            <SimpleGrid cols={{ base: 1, xs: 2 }}>
              <TextInput
                label={t("Public network")}
                description={t("For monitors and guest I/O. Every node needs an address in it.")}
                disabled={initialized}
                {...form.getInputProps("network")}
              />
              <TextInput
                label={t("Cluster network")}
                description={t("Optional: a separate network for replication between OSDs.")}
                placeholder={t("Same as the public network")}
                disabled={initialized}
                {...form.getInputProps("cluster-network")}
              />
            </SimpleGrid>
            <Checkbox
              label={t("Use little memory")}
              description={t("Smaller caches, at the cost of speed. For labs and nodes with less than 16 GiB.")}
              disabled={initialized}
              {...form.getInputProps("small", { type: "checkbox" })}
            />
          </Stack>
        </Panel>
        <Panel title={t("2. Monitors and managers")}>
          <SimpleGrid cols={{ base: 1, xs: 2 }}>
            {nodeChoice("monitors", "mon", t("Monitors"), t("A majority must be running, so use three or five."))}
            {nodeChoice("managers", "mgr", t("Managers"), t("One is active, and the others stand by."))}
          </SimpleGrid>
          {plan.monitors.length > 0 && plan.monitors.length < 3 && (
            <Stack mt="md">
              <Notice tone="warn">{t("With fewer than three monitors, all I/O stops when one of them fails.")}</Notice>
            </Stack>
          )}
        </Panel>
        <Panel title={t("3. Disks")} description={t("Each chosen disk becomes an OSD, and Ceph uses all of it.")}>
          <SimpleGrid cols={{ base: 1, xs: 2, md: 3 }}>
            {nodes.map((node) => (
              <NodeDisks
                key={node.name}
                node={node}
                value={plan.disks[node.name] ?? []}
                onChange={chooseDisks(node.name)}
                disabled={!isRoot}
              />
            ))}
          </SimpleGrid>
        </Panel>
        <Panel title={t("4. Pool")}>
          <Stack>
            <TextInput
              label={t("Pool name")}
              description={t("The pool is added as a storage of the same name on all nodes.")}
              {...form.getInputProps("name")}
            />
            <ReplicaFields size={form.getInputProps("size")} minSize={form.getInputProps("min_size")} />
          </Stack>
        </Panel>
        <FormError error={error} />
        <Group justify="flex-end" gap={8}>
          <Button variant="default" component={Link} href="/ceph" onClick={() => savePlan(undefined)}>
            {t("Cancel")}
          </Button>
          <Button type="submit">{t("Review")}</Button>
        </Group>
      </Stack>
    </form>
  );
}

function NodeDisks(props: { node: CephNode; value: string[]; onChange: (disks: string[]) => void; disabled: boolean }) {
  const { name, state } = props.node;
  const osds = state?.daemons.filter(({ kind }) => kind === "osd") ?? [];
  return (
    <Input.Wrapper label={name} labelElement="div">
      <Stack gap={10} mt={4}>
        {osds.map((osd) => (
          <Checkbox key={osd.id} label={osd.device ?? daemonName(osd)} description={daemonName(osd)} checked disabled />
        ))}
        {state?.installed ? (
          <UnusedDisks {...props} node={name} />
        ) : (
          <Text size="sm" c="dimmed">
            {state ? t("The Ceph packages are missing.") : t("The node does not respond.")}
          </Text>
        )}
      </Stack>
    </Input.Wrapper>
  );
}
