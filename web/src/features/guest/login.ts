/** A row of /sauh/sdn/forwards. */
export interface Forward {
  protocol: string;
  address: string;
  port: number;
  vmid: number;
  "guest-port": number;
}

/** The command that reaches a guest's SSH server, by a port forward if it has one. */
export function sshCommand(vmid: number, user: string, forwards: Forward[], ips: string[]): string | undefined {
  // Another user may have set the name, and the command is pasted into a shell.
  const name = /^\w[\w.-]*$/.test(user) ? user : "USER";
  const forward = forwards.find((one) => one.vmid === vmid && one.protocol === "tcp" && one["guest-port"] === 22);
  if (forward) return `ssh -p ${forward.port} ${name}@${forward.address}`;
  return ips[0] && `ssh ${name}@${ips[0]}`;
}
