import { t } from "@/i18n";
import { Page } from "@/ui";

import TaskHistory from "./TaskHistory";

export default function TasksPage() {
  return (
    <Page title={t("Tasks")}>
      <TaskHistory />
    </Page>
  );
}
