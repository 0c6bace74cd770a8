package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"sauh.dev/sauh/internal/lab/guest"
)

// seedUserData installs the services of the probe guest (the lab's test guest). The seed disk is the guest's second
// VirtIO disk.
const seedUserData = `#cloud-config
package_update: false
ssh_genkeytypes: [ed25519]
write_files:
- path: /etc/systemd/system/sauh-probe.service
  content: |
    [Unit]
    Description=Services for the measurements of sauh study
    After=network.target
    [Service]
    ExecStart=/usr/local/bin/sauh-guest ` + guest.ServiceCommand + ` /dev/vdb
    Restart=always
    [Install]
    WantedBy=multi-user.target
runcmd:
- mount -o ro /dev/vdb1 /mnt && install /mnt/sauh-guest /usr/local/bin && umount /mnt
- systemctl enable sauh-probe && sync && systemctl start sauh-probe
`

// WriteSeed creates the raw disk that turns a stock cloud image into a probe guest. It has the layout of the probe
// image, but its first partition is a cloud-init NoCloud source with the program guestBinary. mac is the address of
// the guest's NIC. Errors: ErrMissing.
func WriteSeed(ctx context.Context, disk, guestBinary string, c Config, mac string) (err error) {
	if _, err := exec.LookPath("mformat"); err != nil {
		return fmt.Errorf("%w: program mformat is missing: install the package mtools", ErrMissing)
	}
	program, err := os.ReadFile(guestBinary)
	if err != nil {
		return fmt.Errorf("read guest binary: %w", err)
	}
	dir, err := os.MkdirTemp(filepath.Dir(disk), "seed-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := errors.Join(writeTable(disk, make([]byte, sector)), Personalize(disk, c)); err != nil {
		return err
	}
	if err := formatPartition(ctx, dir, disk, "-v", "CIDATA"); err != nil {
		return err
	}
	network := fmt.Sprintf("version: 1\nconfig:\n- type: physical\n  name: eth0\n  mac_address: %q\n"+
		"  subnets:\n  - type: static\n    address: %s\n", mac, c.IP)
	if c.Gateway.IsValid() {
		network += fmt.Sprintf("    gateway: %s\n", c.Gateway)
	}
	return copyFiles(ctx, dir, disk, []file{
		{"user-data", []byte(seedUserData)},
		{"meta-data", fmt.Appendf(nil, "instance-id: %[1]s\nlocal-hostname: %[1]s\n", c.Hostname)},
		{"network-config", []byte(network)},
		{"sauh-guest", program},
	})
}
