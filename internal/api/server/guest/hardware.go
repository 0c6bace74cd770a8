package guest

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Hardware serves the virtual and physical hardware that a node has for its guests.
type Hardware struct{ hardware api.Hardware }

// NewHardware returns a handler that uses the given dependency.
func NewHardware(hardware api.Hardware) *Hardware { return &Hardware{hardware: hardware} }

// Routes returns the routes that h serves.
func (h *Hardware) Routes() []rest.Route {
	const base = "/nodes/{node}/capabilities"
	arch := rest.OneOf("arch", "x86_64")
	return []rest.Route{
		rest.OnNode("GET "+base, rest.Index(base)),
		rest.OnNode("GET "+base+"/qemu", rest.Index(base+"/qemu")),
		rest.OnNode("GET "+base+"/qemu/cpu", func(ctx context.Context, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.hardware.CPUModels(ctx))
		}, arch),
		rest.OnNode("GET "+base+"/qemu/cpu-flags", func(ctx context.Context, c *rest.Call) (any, error) {
			return rest.OrEmpty(h.hardware.CPUFlags(ctx, c.Args["accel"]))
		}, arch, rest.OneOf("accel", "kvm", "tcg")),
		rest.OnNode("GET "+base+"/qemu/machines", func(ctx context.Context, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.hardware.MachineTypes(ctx))
		}, arch),
		rest.OnNode("GET /nodes/{node}/hardware", func(context.Context, *rest.Call) (any, error) {
			return []rest.Object{{"type": "pci"}, {"type": "usb"}}, nil
		}),
		rest.OnNode("GET /nodes/{node}/hardware/pci", h.pci, rest.Text("pci-class-blacklist"), rest.Flag("verbose")),
		rest.OnNode("GET /nodes/{node}/hardware/usb", func(ctx context.Context, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.hardware.USBDevices(ctx))
		}),
	}
}

// hiddenPCIClasses are omitted by default, as in Proxmox VE: memory controllers, bridges and processors.
const hiddenPCIClasses = "05;06;0b"

func (h *Hardware) pci(ctx context.Context, c *rest.Call) (any, error) {
	all, err := h.hardware.PCIDevices(ctx)
	if err != nil {
		return nil, err
	}
	hidden := pveconf.SplitList(hiddenPCIClasses)
	if c.Args.Has("pci-class-blacklist") {
		hidden = pveconf.SplitList(strings.ToLower(c.Args["pci-class-blacklist"]))
	}
	out := []api.PCIDevice{}
	for _, d := range all {
		if slices.ContainsFunc(hidden, func(class string) bool { return strings.HasPrefix(d.Class, "0x"+class) }) {
			continue
		}
		if c.Args["verbose"] == "0" {
			d = api.PCIDevice{ID: d.ID, Class: d.Class, Vendor: d.Vendor, Device: d.Device, IOMMUGroup: d.IOMMUGroup}
		}
		out = append(out, d)
	}
	return out, nil
}
