import { expect, test } from "vitest";

import { sshCommand } from "./login";

const forward = { protocol: "tcp", address: "192.0.2.1", port: 22000, vmid: 100, "guest-port": 22 };

test("a port forward to SSH is preferred to the guest's address", () => {
  expect(sshCommand(100, "debian", [forward], ["10.0.0.5"])).toBe("ssh -p 22000 debian@192.0.2.1");
  expect(sshCommand(100, "root", [{ ...forward, "guest-port": 80 }], ["10.0.0.5"])).toBe("ssh root@10.0.0.5");
  expect(sshCommand(101, "root", [forward], [])).toBeUndefined();
});

test.each(["", "a;reboot", "-oProxyCommand"])("%j is not inserted into the command", (user) =>
  expect(sshCommand(100, user, [], ["10.0.0.5"])).toBe("ssh USER@10.0.0.5"),
);
