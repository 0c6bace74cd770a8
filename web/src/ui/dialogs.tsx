import { Button, Modal, Stack } from "@mantine/core";
import { useMediaQuery } from "@mantine/hooks";
import { createContext, type ReactNode, Suspense, use, useEffect, useRef } from "react";
import { useLocation } from "wouter";

import { t } from "@/i18n";

import { Boundary } from "./Boundary";
import { createStore } from "./store";
import classes from "./ui.module.css";

interface OpenDialog {
  id: number;
  element: ReactNode;
  close: () => void;
}

const dialogs = createStore<OpenDialog[]>([]);
let nextId = 0;

/**
 * Shows a dialog above all others, until it closes itself or the user goes to another page. It outlives the component
 * that opened it, and its props do not change: use hooks for live data.
 */
export function openDialog(element: ReactNode): void {
  const id = nextId++;
  const focused = document.activeElement;
  // A menu item is gone when the dialog closes, so the focus returns to the menu's button.
  const menuButton = focused?.closest("[role=menu]")?.getAttribute("aria-labelledby");
  const opener = menuButton ? document.getElementById(menuButton) : focused;
  const close = () => {
    // A request that ends after its dialog has closed must not move the focus.
    if (!dialogs.get().some((dialog) => dialog.id === id)) return;
    dialogs.set(dialogs.get().filter((dialog) => dialog.id !== id));
    if (opener instanceof HTMLElement) setTimeout(() => opener.focus({ preventScroll: true }));
  };
  dialogs.set([...dialogs.get(), { id, element, close }]);
}

const DialogContext = createContext({ close: () => {}, onTop: true });

/** Returns the function that closes the dialog in which it is called. */
export function useCloseDialog(): () => void {
  return use(DialogContext).close;
}

export function DialogHost() {
  const open = dialogs.useValue();
  const [page] = useLocation();
  const lastPage = useRef(page);
  useEffect(() => {
    if (lastPage.current !== page) dialogs.set([]);
    lastPage.current = page;
  }, [page]);
  useEffect(() => () => dialogs.set([]), []);
  return open.map(({ id, element, close }, index) => (
    <DialogContext key={id} value={{ close, onTop: index === open.length - 1 }}>
      <Boundary frame={(message) => <Dialog title={t("Error")}>{message}</Dialog>}>
        <Suspense>{element}</Suspense>
      </Boundary>
    </DialogContext>
  ));
}

export interface DialogProps {
  title: string;
  size?: "md" | "lg" | "xl";
  children: ReactNode;
}

/**
 * The frame of a dialog. To prevent accidental loss of input, a click outside never closes it, and Escape closes it
 * only while it is unedited.
 */
export function Dialog({ title, size = "md", edited, children }: DialogProps & { edited?: boolean }) {
  const { close, onTop } = use(DialogContext);
  const phone = useMediaQuery("(width < 36em)", false, { getInitialValueInEffect: false });
  return (
    <Modal.Root
      opened
      onClose={close}
      size={{ md: 500, lg: 680, xl: 920 }[size]}
      padding={20}
      fullScreen={phone}
      closeOnClickOutside={false}
      closeOnEscape={onTop && !edited}
      trapFocus={onTop}
      returnFocus={false}
      transitionProps={{ duration: 0 }}
    >
      <Modal.Overlay backgroundOpacity={0.5} />
      <Modal.Content radius={phone ? 0 : 10}>
        <Modal.Header role="none">
          <Modal.Title>{title}</Modal.Title>
          <Modal.CloseButton aria-label={t("Close dialog")} tabIndex={-1} />
        </Modal.Header>
        <Modal.Body>
          <Stack>{children}</Stack>
        </Modal.Body>
      </Modal.Content>
    </Modal.Root>
  );
}

/** The row of buttons at the bottom of a dialog. */
export function DialogActions({ children }: { children: ReactNode }) {
  return <div className={classes.dialogActions}>{children}</div>;
}

/** The buttons of a dialog that only shows something. */
export function CloseAction() {
  return (
    <DialogActions>
      <Button variant="default" onClick={useCloseDialog()} data-autofocus>
        {t("Close")}
      </Button>
    </DialogActions>
  );
}
