package lxcct

import (
	"context"
	"io"
	"strings"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

var _ interface {
	guest.Meter
	guest.Addresser
	guest.Console
} = instance{}

func (i instance) Describe(_ context.Context, row *model.Guest) { i.c.Describe(row) }

func (i instance) Measure(context.Context) guest.Reading {
	u := i.c.Usage()
	return guest.Reading{
		CPUs: i.c.Spec().Limits.CPUs(), HostMemory: u.Memory, Memory: u.Memory, Disk: u.Disk,
		DiskRead: u.DiskRead, DiskWrite: u.DiskWrite, HasTraffic: true,
	}
}

// AddressQuery reads the network namespace, which is safe even while a task uses the container.
func (i instance) AddressQuery(bool) func(context.Context) ([]guest.Address, error) {
	return func(context.Context) (out []guest.Address, err error) {
		all, err := i.c.Interfaces()
		for _, nic := range all {
			for _, a := range nic.Addresses {
				ip, _, _ := strings.Cut(a, "/")
				out = append(out, guest.Address{MAC: nic.MAC, IP: ip})
			}
		}
		return out, err
	}
}

// Console ignores the port: a container has one console, which its cmode selects.
func (i instance) Console(_ context.Context, conf *pveconf.Guest, _ string) (io.ReadWriteCloser, error) {
	terminal, err := i.c.Console(conf.Container().ConsoleMode)
	if err != nil {
		return nil, err
	}
	return terminal, nil
}
