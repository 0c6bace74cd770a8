package apitest

import (
	"context"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// RunTask runs the task to its end before it returns, so that answers do not depend on timing.
func (r tasksRole) RunTask(ctx context.Context, typ string, run api.TaskFunc) (string, error) {
	f := r.f
	upid := f.task(ctx, typ, 0, true)
	err := run(ctx, func(format string, args ...any) {
		f.Change(func() { f.Logs[upid] = append(f.Logs[upid], fmt.Sprintf(format, args...)) })
	})
	f.Change(func() {
		t := &f.Tasks[slices.IndexFunc(f.Tasks, func(t model.Task) bool { return t.UPID == upid })]
		if err == nil {
			f.end(t)
			return
		}
		t.End, t.ExitStatus = t.Start+1, err.Error()
		f.Logs[upid] = append(f.Logs[upid], "TASK ERROR: "+err.Error())
	})
	return upid, nil
}

// GuestAddresses has one address of guest 100 that only its agent knows.
func (r guestsRole) GuestAddresses(context.Context) []api.GuestAddresses {
	return []api.GuestAddresses{
		{VMID: 100, MACs: []string{"BC:24:11:00:00:01"}, IPs: []string{"10.0.0.5"}, Reported: []string{"10.0.0.5", "2001:db8::5"}},
		{VMID: 101, MACs: []string{"BC:24:11:00:00:02"}},
		{VMID: 102},
	}
}

// Feature supports everything but linked clones.
func (r guestsRole) Feature(_ context.Context, id model.VMID, feature, snapshot string) (api.GuestFeature, error) {
	out := api.GuestFeature{Nodes: []string{"n1", "n2", "n3"}}
	if feature == "clone" {
		out.Reason = fmt.Sprintf("guest %s is not a template, and linked clones require one", id)
	}
	if snapshot != "" {
		out.Nodes = out.Nodes[:1]
	}
	return out, r.f.fail("Features.Feature")
}

func (guestsRole) LeftBehind(context.Context, model.VMID) ([]api.Reattachment, error) {
	return []api.Reattachment{}, nil
}

func (guestsRole) Reattach(context.Context, model.VMID, api.ReattachRequest) ([]api.Reattachment, error) {
	return []api.Reattachment{}, nil
}

type hardwareRole struct{}

func (hardwareRole) CPUModels(context.Context) ([]api.CPUModel, error) {
	return []api.CPUModel{{Name: "x86-64-v2-AES", Vendor: "default"}, {Name: "EPYC", Vendor: "AuthenticAMD"}}, nil
}

func (hardwareRole) CPUFlags(_ context.Context, accel string) ([]api.CPUFlag, error) {
	aes := api.CPUFlag{Name: "aes", Description: "AES instructions.", SupportedOn: []string{"n1", "n2"}}
	if accel == "kvm" {
		aes.SupportedOn = []string{}
	}
	return []api.CPUFlag{{Name: "nested-virt"}, aes}, nil
}

func (hardwareRole) MachineTypes(context.Context) ([]api.MachineType, error) {
	return []api.MachineType{{ID: "pc-q35-10.0", Type: "q35", Version: "10.0"}}, nil
}

func (hardwareRole) PCIDevices(context.Context) ([]api.PCIDevice, error) {
	return []api.PCIDevice{
		{ID: "0000:00:00.0", Class: "0x060000", Vendor: "0x8086", Device: "0x29c0", IOMMUGroup: -1},
		{ID: "0000:01:00.0", Class: "0x020000", Vendor: "0x8086", Device: "0x1521", IOMMUGroup: 7, DeviceName: "I350"},
	}, nil
}

func (hardwareRole) USBDevices(context.Context) ([]api.USBDevice, error) {
	return []api.USBDevice{{Bus: 1, Number: 1, Class: 9, VendorID: "1d6b", ProductID: "0002", Speed: "480"}}, nil
}
