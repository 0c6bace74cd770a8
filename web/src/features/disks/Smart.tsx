import { Text } from "@mantine/core";

import { type Query, useGet } from "@/api";
import { t } from "@/i18n";
import { CloseAction, DataTable, Dialog, errorText, Loaded, Notice, noValue, Panel, PlainText, Status } from "@/ui";

import { disksPath } from "./model";

interface Attribute {
  id: string;
  name: string;
  value: number;
  worst: number;
  threshold: number;
  /** "-", "NOW" or "Past". */
  fail: string;
  raw: string;
}

interface Report {
  health: string;
  attributes?: Attribute[];
  text?: string;
}

interface Props {
  node: string;
  disk: string;
}

/** A request can wake a sleeping disk, so it is repeated only rarely. */
function useReport({ node, disk }: Props): Query<Report> {
  return useGet(disksPath(node, "smart"), { disk }, { poll: 600_000, live: false });
}

export function SmartStatus(props: Props) {
  const { data, error } = useReport(props);
  if (data?.health === "PASSED") return <Status tone="good">{t("Passed")}</Status>;
  if (data?.health === "FAILED") return <Status tone="bad">{t("Failed")}</Status>;
  if (!data && !error) return noValue;
  return (
    <Text inherit c="dimmed" title={error ? errorText(error) : undefined}>
      {t("Unavailable")}
    </Text>
  );
}

function Verdict({ health }: { health: string }) {
  if (health === "PASSED") return <Notice tone="good">{t("The disk passed its self-assessment.")}</Notice>;
  if (health === "FAILED")
    return <Notice tone="bad">{t("The disk reports that it is failing. Copy its data and replace it.")}</Notice>;
  return (
    <Notice>{t("The disk does not report its health. This is usual for virtual disks and RAID controllers.")}</Notice>
  );
}

function AttributeState({ fail }: { fail: string }) {
  if (fail === "NOW") return <Status tone="bad">{t("Failing")}</Status>;
  return fail === "Past" ? <Status tone="warn">{t("Failed earlier")}</Status> : noValue;
}

export function SmartDialog(props: Props) {
  const query = useReport(props);

  return (
    <Dialog title={t("SMART report of {{disk}} on {{node}}", { ...props })} size="lg">
      <Loaded query={query}>
        {({ health, attributes, text }) => (
          <>
            <Verdict health={health} />
            {attributes && (
              <Panel flush>
                <DataTable
                  label={t("SMART attributes")}
                  rows={attributes}
                  rowKey={(row) => row.id}
                  columns={[
                    { title: t("Attribute"), render: (row) => row.name.replaceAll("_", " ") },
                    { title: t("Value"), align: "right", render: (row) => row.value },
                    { title: t("Worst"), align: "right", wide: true, render: (row) => row.worst },
                    { title: t("Threshold"), align: "right", wide: true, render: (row) => row.threshold },
                    { title: t("Raw value"), align: "right", render: (row) => row.raw },
                    { title: t("Status"), render: (row) => <AttributeState fail={row.fail} /> },
                  ]}
                  empty={null}
                />
              </Panel>
            )}
            {text && <PlainText text={text} label={t("Output of smartctl")} />}
          </>
        )}
      </Loaded>
      <CloseAction />
    </Dialog>
  );
}
