import { Button, Group } from "@mantine/core";

import { type Guest, guestAcl, useCan, useResources } from "@/api";
import { plural, t } from "@/i18n";
import { formatNumber, openDialog } from "@/ui";

import { type BulkAction, bulkActions } from "./bulkActions";
import { BulkDialog } from "./BulkDialog";
import classes from "./guestlist.module.css";

interface BulkBarProps {
  shown: number;
  total: number;
  selected: Guest[];
  onClear: () => void;
}

function BulkButtons({ selected }: { selected: Guest[] }) {
  const can = useCan();
  const singleNode = useResources().hosts.length < 2;
  const may = (action: BulkAction, guest: Guest) => action.privileges.every((one) => can(guestAcl(guest), one));
  return (
    <Group gap={6} role="group" aria-label={t("Actions for the selected guests")}>
      {bulkActions()
        .filter((action) => !(singleNode && action.id === "migrate") && selected.some((guest) => may(action, guest)))
        .map((action) => {
          const eligible = (guest: Guest) => action.appliesTo(guest) && may(action, guest);
          const open = () =>
            openDialog(<BulkDialog action={action} eligible={selected.filter(eligible)} selected={selected.length} />);
          return (
            <Button
              key={action.id}
              variant="default"
              h={28}
              px={10}
              leftSection={<action.icon size={15} aria-hidden />}
              disabled={!selected.some(eligible)}
              onClick={open}
            >
              {action.label}
            </Button>
          );
        })}
    </Group>
  );
}

/** The number of guests, or the actions on those that are selected. */
export function BulkBar({ shown, total, selected, onClear }: BulkBarProps) {
  const count =
    shown === total
      ? plural(total, "{{count}} guest", "{{count}} guests")
      : plural(total, "{{shown}} of {{count}} guest", "{{shown}} of {{count}} guests", { shown: formatNumber(shown) });
  const any = selected.length > 0;
  return (
    <div className={classes.bar} data-selected={any || undefined}>
      <Group gap="sm">
        <span role="status">{any ? t("{{n}} selected", { n: formatNumber(selected.length) }) : count}</span>
        {any && (
          <button type="button" className={classes.clear} onClick={onClear}>
            {t("Clear selection")}
          </button>
        )}
      </Group>
      {any && <BulkButtons selected={selected} />}
    </div>
  );
}
