import { Text } from "@mantine/core";

import { type Permissions, useGet } from "@/api";
import { t } from "@/i18n";
import { DataTable, Dialog, Empty, Loaded, Panel } from "@/ui";

/** The privileges of a user or token. A path is left out if it has the same ones as its parent. */
export function EffectivePermissions({ id }: { id: string }) {
  const query = useGet<Permissions>("/access/permissions", { userid: id }, { poll: 30_000 });
  return (
    <Loaded query={query}>
      {(permissions) => {
        const listed = (at: string) =>
          Object.keys(permissions[at] ?? {})
            .sort()
            .join(", ");
        const parent = (at: string) => at.slice(0, at.lastIndexOf("/")) || "/";
        return (
          <DataTable
            label={t("Effective permissions")}
            rows={Object.keys(permissions)
              .sort()
              .filter((at) => at === "/" || listed(at) !== listed(parent(at)))}
            rowKey={(at) => at}
            empty={<Empty title={t("No permissions")} />}
            columns={[
              { title: t("Path"), render: (at) => at },
              { title: t("Privileges"), render: (at) => <Text size="xs">{listed(at)}</Text> },
            ]}
          />
        );
      }}
    </Loaded>
  );
}

export function EffectivePermissionsDialog({ id }: { id: string }) {
  return (
    <Dialog title={t("Effective permissions of {{name}}", { name: id })} size="xl">
      <Panel flush>
        <EffectivePermissions id={id} />
      </Panel>
    </Dialog>
  );
}
