import { api, path, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import {
  type Action,
  confirm,
  DataTable,
  Empty,
  followTask,
  href,
  Loaded,
  noValue,
  Panel,
  run,
  Status,
  TextLink,
} from "@/ui";

export interface Service {
  service: string;
  desc: string;
  state: string;
  "active-state": string;
  "unit-state": string;
  /** The actions that the server allows in this state. */
  actions: string[];
}

function ServiceStatus({ row }: { row: Service }) {
  const state = row["active-state"];
  if (state === "active") return <Status tone="good">{row.state === "running" ? t("Running") : t("Active")}</Status>;
  if (state === "failed") return <Status tone="bad">{t("Failed")}</Status>;
  if (state === "inactive") return <Status tone="neutral">{t("Stopped")}</Status>;
  return <Status tone="warn">{state === "deactivating" ? t("Stopping") : t("Starting")}</Status>;
}

function actionsOf(node: string, { service, actions }: Service): Action[] {
  const action = (name: string, label: string, question?: string): Action => {
    const send = () => api.post(path`/nodes/${node}/services/${service}/${name}`);
    const message =
      service === "sauh-agent"
        ? t("Guests keep running, but the node's tasks and consoles are interrupted.")
        : t("The service is unavailable until it has started again.");
    return {
      label,
      hidden: !actions.includes(name),
      danger: name === "stop",
      onClick: () =>
        question
          ? confirm({
              title: question,
              message,
              submitLabel: label,
              danger: true,
              onConfirm: () => followTask(`${label}: ${service}`, send()),
            })
          : run(`${label}: ${service}`, send()),
    };
  };
  return [
    action("start", t("Start")),
    action("reload", t("Reload")),
    action("restart", t("Restart"), t("Restart {{service}} on {{node}}?", { service, node })),
    action("stop", t("Stop"), t("Stop {{service}} on {{node}}?", { service, node })),
  ];
}

export function Services({ node }: { node: string }) {
  const query = useGet<Service[]>(path`/nodes/${node}/services`);
  const can = useCan();
  const systemd = !query.data?.every((row) => row["unit-state"] === "unknown");
  const atBoot = (row: Service) =>
    ({ enabled: t("Yes"), static: t("Yes"), disabled: t("No"), masked: t("No") })[row["unit-state"]] ?? noValue;
  return (
    <Panel
      title={t("Services")}
      description={
        systemd
          ? t("The agent and the guard cannot be stopped here, because the node would be fenced.")
          : t("This node does not run systemd, so its services cannot be controlled here.")
      }
      flush
    >
      <Loaded query={query}>
        {(rows) => (
          <DataTable
            label={t("Services")}
            rows={rows.filter((row) => row["unit-state"] !== "not-found")}
            rowKey={({ service }) => service}
            actions={systemd && can(`/nodes/${node}`, "Sys.Modify") ? (row) => actionsOf(node, row) : undefined}
            empty={<Empty title={t("No services")} />}
            columns={[
              { title: t("Name"), render: ({ service }) => service },
              { title: t("Status"), render: (row) => <ServiceStatus row={row} /> },
              { title: t("Description"), render: ({ desc }) => desc, wide: true },
              { title: t("Start at boot"), render: atBoot, wide: true },
              {
                title: t("Journal"),
                render: ({ service }) =>
                  can(`/nodes/${node}`, "Sys.Syslog") && (
                    <TextLink to={href.node(node, "journal") + path`?service=${service}`}>{t("Show log")}</TextLink>
                  ),
              },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}
