// noVNC ships no types. These cover the part of its API that the display uses.
declare module "@novnc/novnc" {
  export default class RFB {
    constructor(target: HTMLElement, channel: WebSocket, options?: { credentials?: { password?: string } });
    background: string;
    scaleViewport: boolean;
    addEventListener(type: "connect" | "disconnect", listener: () => void): void;
    disconnect(): void;
    focus(options?: FocusOptions): void;
    sendCtrlAltDel(): void;
    /** code is a KeyboardEvent.code. Without down, the key is pressed and released. */
    sendKey(keysym: number, code: string, down?: boolean): void;
  }
}
