import { ActionIcon, Menu, UnstyledButton, VisuallyHidden } from "@mantine/core";
import { type Icon, IconArrowDown, IconArrowUp, IconDots } from "@tabler/icons-react";
import { type ReactNode, useState } from "react";

import { byName } from "@/api";
import { t } from "@/i18n";

import classes from "./ui.module.css";

export interface Action {
  label: string;
  icon?: Icon;
  onClick: () => void;
  danger?: boolean;
  /** The user may not take the action, or it does not apply. */
  hidden?: boolean;
  disabled?: boolean;
}

/** A menu of the actions on one object. It renders nothing if all are hidden. */
export function ActionMenu({ name, actions, outlined }: { name: string; actions: Action[]; outlined?: boolean }) {
  const shown = actions.filter((action) => !action.hidden);
  if (shown.length === 0) return null;
  return (
    <Menu>
      <Menu.Target>
        <ActionIcon
          aria-label={t("Actions for {{name}}", { name })}
          variant={outlined ? "default" : "subtle"}
          size={outlined ? 32 : 28}
        >
          <IconDots size={16} aria-hidden />
        </ActionIcon>
      </Menu.Target>
      <Menu.Dropdown miw={170}>
        {shown.map(({ label, icon: ItemIcon, onClick, danger, disabled }) => (
          <Menu.Item
            key={label}
            c={danger ? "var(--bad)" : undefined}
            leftSection={ItemIcon && <ItemIcon size={15} aria-hidden />}
            disabled={disabled}
            onClick={onClick}
          >
            {label}
          </Menu.Item>
        ))}
      </Menu.Dropdown>
    </Menu>
  );
}

export interface Column<T> {
  title: string;
  render: (row: T) => ReactNode;
  /** Makes the column sortable by this value. */
  sort?: (row: T) => string | number;
  align?: "right";
  width?: number | string;
  /** Shows the column only on wide screens, and hides it at phone width. */
  wide?: boolean;
}

interface DataTableProps<T> {
  /** What the table lists, for screen readers. */
  label: string;
  rows: readonly T[];
  /** Unique for each row. It also names the row's action menu, unless rowName does. */
  rowKey: (row: T) => string | number;
  rowName?: (row: T) => string;
  columns: Column<T>[];
  actions?: (row: T) => Action[];
  /** Shown instead of a table without rows; usually an Empty. */
  empty: ReactNode;
}

/** A table for up to a few hundred rows. Put it in a Panel with flush. */
export function DataTable<T>({ label, rows, rowKey, rowName, columns, actions, empty }: DataTableProps<T>) {
  const [order, setOrder] = useState<{ title: string; descending: boolean }>();
  if (rows.length === 0) return empty;

  const sortValue = columns.find((column) => column.title === order?.title)?.sort;
  const sorted = !sortValue
    ? rows
    : rows.toSorted((a, b) => {
        const [x, y] = order?.descending ? [sortValue(b), sortValue(a)] : [sortValue(a), sortValue(b)];
        return typeof x === "number" && typeof y === "number" ? x - y : byName(String(x), String(y));
      });
  const Arrow = order?.descending ? IconArrowDown : IconArrowUp;

  return (
    // oxlint-disable-next-line jsx-a11y/no-noninteractive-tabindex -- keyboard users must be able to scroll it
    <div className={classes.tableScroll} tabIndex={0} role="group" aria-label={label}>
      <table className={classes.table} aria-label={label}>
        <thead>
          <tr className={classes.label}>
            {columns.map(({ title, sort, align, width, wide }) => {
              const current = order?.title === title;
              return (
                <th
                  key={title}
                  style={{ width, fontWeight: "inherit" }}
                  data-align={align}
                  data-wide={wide || undefined}
                  aria-sort={current ? (order.descending ? "descending" : "ascending") : undefined}
                >
                  {sort ? (
                    <UnstyledButton onClick={() => setOrder({ title, descending: current && !order.descending })}>
                      {title}
                      {current && <Arrow size={12} aria-hidden />}
                    </UnstyledButton>
                  ) : (
                    title
                  )}
                </th>
              );
            })}
            {actions && (
              <th style={{ width: 1 }}>
                <VisuallyHidden>{t("Actions")}</VisuallyHidden>
              </th>
            )}
          </tr>
        </thead>
        <tbody>
          {sorted.map((row) => (
            <tr key={rowKey(row)}>
              {columns.map(({ title, render, align, wide }) => (
                <td key={title} data-align={align} data-wide={wide || undefined}>
                  {render(row)}
                </td>
              ))}
              {actions && (
                <td data-align="right">
                  <ActionMenu name={rowName?.(row) ?? String(rowKey(row))} actions={actions(row)} />
                </td>
              )}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
