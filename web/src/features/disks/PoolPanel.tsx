import { Text } from "@mantine/core";
import { IconTrash } from "@tabler/icons-react";
import type { ReactNode } from "react";

import { type Query, useCan } from "@/api";
import { t } from "@/i18n";
import { type Action, AddButton, type Column, DataTable, Loaded, openDialog, Panel } from "@/ui";

import { DestroyDialog, type PoolRef } from "./DestroyDialog";

interface PoolPanelProps<D, T> {
  title: string;
  createLabel: string;
  createDialog: ReactNode;
  primary?: boolean;
  /** One sentence that describes the purpose of this kind of pool. */
  emptyText: string;
  query: Query<D>;
  rows: (data: D) => T[];
  pool: (row: T) => PoolRef;
  columns: Column<T>[];
  actions?: (row: T) => Action[];
}

/** The pools of one kind. Most nodes use only one kind, so an empty list takes a single line. */
export function PoolPanel<D, T>(props: PoolPanelProps<D, T>) {
  const modifies = useCan()("/", "Sys.Modify");
  const create = modifies && (
    <AddButton secondary={!props.primary} label={props.createLabel} dialog={props.createDialog} />
  );
  const name = (row: T) => [props.pool(row).group, props.pool(row).name].filter(Boolean).join("/");
  return (
    <Panel title={props.title} actions={create} flush>
      <Loaded query={props.query}>
        {(data) => (
          <DataTable
            label={props.title}
            rows={props.rows(data)}
            rowKey={name}
            columns={props.columns}
            actions={(row) => [
              ...(props.actions?.(row) ?? []),
              {
                label: t("Destroy"),
                icon: IconTrash,
                danger: true,
                hidden: !modifies,
                onClick: () => openDialog(<DestroyDialog {...props.pool(row)} />),
              },
            ]}
            empty={
              <Text size="sm" c="dimmed" px="md" py="sm">
                {props.emptyText}
              </Text>
            }
          />
        )}
      </Loaded>
    </Panel>
  );
}
