// Package hostinfo reports on the machine that the agent runs on: QEMU version and accelerator, CPU and memory usage,
// disks, network interfaces, DNS settings, certificates and notes.
package hostinfo
