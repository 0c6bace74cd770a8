import { Button } from "@mantine/core";
import { IconCircleCheck } from "@tabler/icons-react";
import { useMutation } from "@tanstack/react-query";

import { api, path, useCan, useGet, waitTask } from "@/api";
import { t } from "@/i18n";
import { DataTable, Empty, Loaded, notifyError, noValue, Panel, Status, useUrlState } from "@/ui";

interface Package {
  Package: string;
  Title: string;
  Version: string;
  OldVersion?: string;
}

interface Repositories {
  files: {
    path: string;
    repositories: { URIs: string[]; Suites: string[]; Components: string[]; Enabled: number }[];
  }[];
  errors: { path: string; error: string }[];
}

const once = { poll: false, live: false } as const;
const preview = 10;
const breakable = (text: string) => <span style={{ overflowWrap: "anywhere" }}>{text}</span>;

function Available({ node }: { node: string }) {
  const updates = path`/nodes/${node}/apt/update`;
  const query = useGet<Package[]>(updates, undefined, once);
  const [all, setAll] = useUrlState("all");
  const check = useMutation({
    mutationFn: async () => waitTask(await api.post(updates)),
    onError: (error) => notifyError(t("Check for updates"), error),
    onSettled: () => query.refetch(),
  });
  const total = query.data?.length ?? 0;
  return (
    <Panel
      title={t("Available updates")}
      description={t("To install them, put the node into maintenance and run 'apt full-upgrade' in its shell.")}
      flush
      actions={
        <>
          {total > preview && (
            <Button variant="default" onClick={() => setAll(all ? "" : "1")}>
              {all ? t("Show fewer") : t("Show all {{total}}", { total })}
            </Button>
          )}
          <Button loading={check.isPending} onClick={() => check.mutate()}>
            {t("Check for updates")}
          </Button>
        </>
      }
    >
      <Loaded query={query}>
        {(rows) => (
          <DataTable
            label={t("Available updates")}
            rows={all ? rows : rows.slice(0, preview)}
            rowKey={(row) => row.Package}
            empty={<Empty icon={IconCircleCheck} title={t("No updates as of the last check")} />}
            columns={[
              { title: t("Package"), render: (row) => row.Package },
              { title: t("Installed"), render: (row) => row.OldVersion ?? noValue, wide: true },
              { title: t("New version"), render: (row) => row.Version },
              { title: t("Description"), render: (row) => row.Title, wide: true },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

function repositoryRows({ files, errors }: Repositories) {
  return [
    ...files.flatMap((file) =>
      file.repositories.map((entry, index) => ({
        key: `${file.path}:${index}`,
        file: file.path,
        source: entry.URIs.join(" "),
        suites: `${entry.Suites.join(", ")} ${entry.Components.join(" ")}`,
        status: (
          <Status tone={entry.Enabled ? "good" : "neutral"}>{entry.Enabled ? t("Enabled") : t("Disabled")}</Status>
        ),
      })),
    ),
    ...errors.map(({ path: file, error }) => ({
      key: file,
      file,
      source: error,
      suites: noValue,
      status: <Status tone="bad">{t("Invalid")}</Status>,
    })),
  ];
}

export function Updates({ node }: { node: string }) {
  const versions = useGet<Package[]>(path`/nodes/${node}/apt/versions`, undefined, once);
  const repositories = useGet<Repositories>(path`/nodes/${node}/apt/repositories`, undefined, once);
  const mayUpdate = useCan()(`/nodes/${node}`, "Sys.Modify");
  return (
    <>
      {mayUpdate && <Available node={node} />}
      <Panel title={t("Repositories")} flush>
        <Loaded query={repositories}>
          {(data) => (
            <DataTable
              label={t("Repositories")}
              rows={repositoryRows(data)}
              rowKey={({ key }) => key}
              empty={<Empty title={t("No repositories")} />}
              columns={[
                { title: t("Source"), render: ({ source }) => breakable(source) },
                { title: t("Suites"), render: ({ suites }) => suites, wide: true },
                { title: t("Status"), render: ({ status }) => status },
                { title: t("File"), render: ({ file }) => file, wide: true },
              ]}
            />
          )}
        </Loaded>
      </Panel>
      <Panel title={t("Packages that Sauh uses")} flush>
        <Loaded query={versions}>
          {(rows) => (
            <DataTable
              label={t("Packages that Sauh uses")}
              rows={rows}
              rowKey={(row) => row.Package}
              empty={<Empty title={t("No packages")} />}
              columns={[
                { title: t("Package"), render: (row) => row.Package },
                { title: t("Version"), render: (row) => breakable(row.Version) },
                { title: t("Description"), render: (row) => row.Title, wide: true },
              ]}
            />
          )}
        </Loaded>
      </Panel>
    </>
  );
}
