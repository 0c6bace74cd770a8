import { Button, Group } from "@mantine/core";
import { type ReactNode, useState } from "react";

import { t } from "@/i18n";

const pageSize = 100;

/** Renders a long list a page at a time. */
export function Paged<T>({ rows, children }: { rows: T[]; children: (rows: T[]) => ReactNode }) {
  const [limit, setLimit] = useState(pageSize);
  return (
    <>
      {children(rows.slice(0, limit))}
      {rows.length > limit && (
        <Group justify="center" p="sm">
          <Button variant="default" onClick={() => setLimit(limit + pageSize)}>
            {t("Show more")}
          </Button>
        </Group>
      )}
    </>
  );
}
