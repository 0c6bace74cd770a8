package hardware

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
)

const (
	pciDir = "sys/bus/pci/devices"
	usbDir = "sys/bus/usb/devices"
	// pciIDs is installed by the package pci.ids. Without it, devices have no names.
	pciIDs = "usr/share/misc/pci.ids"
)

// devices lists a bus. A node without that bus has no devices.
func (s *Service) devices(dir string) ([]fs.DirEntry, error) {
	entries, err := fs.ReadDir(s.Root, dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return entries, err
}

// attribute returns a sysfs attribute, "" if the device does not have it.
func (s *Service) attribute(dir, name string) string {
	text, _ := fs.ReadFile(s.Root, path.Join(dir, name))
	return strings.TrimSpace(string(text))
}

// PCIDevices implements api.Hardware.
func (s *Service) PCIDevices(context.Context) ([]api.PCIDevice, error) {
	entries, err := s.devices(pciDir)
	if err != nil {
		return nil, err
	}
	database, _ := fs.ReadFile(s.Root, pciIDs)
	names := string(database)
	var out []api.PCIDevice
	for _, e := range entries {
		dir := path.Join(pciDir, e.Name())
		d := api.PCIDevice{
			ID: e.Name(), Class: s.attribute(dir, "class"), IOMMUGroup: -1,
			Vendor: s.attribute(dir, "vendor"), Device: s.attribute(dir, "device"),
			SubsystemVendor: s.attribute(dir, "subsystem_vendor"),
			SubsystemDevice: s.attribute(dir, "subsystem_device"),
		}
		d.VendorName, d.DeviceName = pciNames(names, d.Vendor, d.Device)
		link, _ := fs.ReadLink(s.Root, path.Join(dir, "iommu_group")) // missing without an IOMMU
		if group, err := strconv.Atoi(path.Base(link)); err == nil {
			d.IOMMUGroup = group
		}
		if _, err := fs.Stat(s.Root, path.Join(dir, "mdev_supported_types")); err == nil {
			d.Mediated = 1
		}
		out = append(out, d)
	}
	return out, nil
}

// pciNames looks a device up in pci.ids, where each vendor's line is followed by the indented lines of its devices.
func pciNames(database, vendor, device string) (vendorName, deviceName string) {
	_, rest, _ := strings.Cut(database, "\n"+strings.TrimPrefix(vendor, "0x")+"  ")
	vendorName, rest, _ = strings.Cut(rest, "\n")
	prefix := "\t" + strings.TrimPrefix(device, "0x") + "  "
	for line := range strings.Lines(rest) {
		if name, ok := strings.CutPrefix(line, prefix); ok {
			return vendorName, strings.TrimSpace(name)
		}
		if line[0] != '\t' && line[0] != '#' {
			break
		}
	}
	return vendorName, ""
}

// USBDevices implements api.Hardware.
func (s *Service) USBDevices(context.Context) ([]api.USBDevice, error) {
	entries, err := s.devices(usbDir)
	if err != nil {
		return nil, err
	}
	var out []api.USBDevice
	for _, e := range entries {
		text := func(name string) string { return s.attribute(path.Join(usbDir, e.Name()), name) }
		d := api.USBDevice{
			VendorID: text("idVendor"), ProductID: text("idProduct"), Speed: text("speed"),
			Bus: number(text("busnum"), 10), Number: number(text("devnum"), 10),
			Class:        number(text("bDeviceClass"), 16),
			Manufacturer: text("manufacturer"), Product: text("product"), Serial: text("serial"),
		}
		if d.VendorID == "" { // an interface of a device
			continue
		}
		if route := text("devpath"); route != "0" {
			ports := strings.Split(route, ".")
			d.Path, d.Level, d.Port = route, len(ports), number(ports[len(ports)-1], 10)-1
		}
		out = append(out, d)
	}
	return out, nil
}

// number is 0 for an attribute that is missing because the device was just unplugged.
func number(text string, base int) int {
	n, _ := strconv.ParseInt(text, base, 32)
	return int(n)
}
