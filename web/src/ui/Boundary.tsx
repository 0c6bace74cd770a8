import { Button } from "@mantine/core";
import { Component, type ReactNode } from "react";

import { t } from "@/i18n";

import { errorText, Notice } from "./states";

interface Props {
  children: ReactNode;
  /** Wraps the error message, for example in a dialog. */
  frame?: (message: ReactNode) => ReactNode;
}

/** Keeps an error in one view from blanking the page. The usual cause is a script that an upgrade has replaced. */
export class Boundary extends Component<Props, { error?: unknown }> {
  override state: { error?: unknown } = {};

  static getDerivedStateFromError(error: unknown) {
    return { error };
  }

  override render() {
    if (this.state.error === undefined) return this.props.children;
    const reload = (
      <Button variant="default" onClick={() => location.reload()}>
        {t("Reload")}
      </Button>
    );
    const message = (
      <div style={{ padding: 16 }}>
        <Notice tone="bad" title={t("Cannot show this view")} action={reload}>
          {t("The node may be unreachable, or it may have been upgraded. Reload the page.")}
          {`\n${errorText(this.state.error)}`}
        </Notice>
      </div>
    );
    return this.props.frame?.(message) ?? message;
  }
}
