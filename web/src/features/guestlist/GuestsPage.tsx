import { t } from "@/i18n";
import { Page } from "@/ui";

import { GuestList } from "./GuestList";

export default function GuestsPage() {
  return (
    <Page title={t("Guests")}>
      <GuestList />
    </Page>
  );
}
