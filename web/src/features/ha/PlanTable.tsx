import { Text } from "@mantine/core";
import type { ReactNode } from "react";

import type { HAPlacement } from "@/api/wire";
import { t } from "@/i18n";
import { DataTable, Paged } from "@/ui";

import { Reason, ResourceLink } from "./shared";

interface PlanTableProps<T> {
  label: string;
  rows: T[];
  outcome: (row: T) => ReactNode;
  /** Whether to show the reason of a row; by default, always. */
  explain?: (row: T) => boolean;
  empty: ReactNode;
}

/** Guests, and what a plan does with each. */
export function PlanTable<T extends HAPlacement>({ label, rows, outcome, explain, empty }: PlanTableProps<T>) {
  return (
    <Paged rows={rows}>
      {(page) => (
        <DataTable
          label={label}
          rows={page}
          rowKey={({ sid }) => sid}
          empty={empty}
          columns={[
            { title: t("Guest"), width: "30%", render: ({ sid }) => <ResourceLink sid={sid} /> },
            ...(explain ? [] : [{ title: t("Node"), wide: true, render: ({ from }: T) => from }]),
            {
              title: t("Outcome"),
              render: (row) => (
                <Text size="sm" component="div">
                  <span style={{ marginRight: 8 }}>{outcome(row)}</span>{" "}
                  {(explain?.(row) ?? true) && <Reason>{row.reason}</Reason>}
                </Text>
              ),
            },
          ]}
        />
      )}
    </Paged>
  );
}
