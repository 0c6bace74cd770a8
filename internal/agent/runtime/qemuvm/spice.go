package qemuvm

import (
	"context"
	"crypto/tls"
	"io"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// SPICEDeps are the dependencies of [SPICE].
type SPICEDeps struct {
	Node      string
	APIPort   string
	Files     state.Guests
	Roster    state.Roster
	Processes *guest.Table
	// Certificate returns the node's cluster certificate.
	Certificate func() tls.Certificate
}

// SPICE reaches the SPICE servers of running guests; it implements api.SPICE.
type SPICE struct{ SPICEDeps }

// NewSPICE returns a new [SPICE]. It starts nothing.
func NewSPICE(d SPICEDeps) *SPICE { return &SPICE{SPICEDeps: d} }

// SetSPICEPassword implements api.SPICE.
func (s *SPICE) SetSPICEPassword(
	ctx context.Context, id model.VMID, password string, ttl time.Duration,
) (api.SPICEDisplay, error) {
	vm, err := runningVM(s.Files, s.Processes, id)
	if err != nil {
		return api.SPICEDisplay{}, err
	}
	node, err := s.Roster.Node(s.Node)
	if err != nil {
		return api.SPICEDisplay{}, err
	}
	if err := vm.SetSPICEPassword(ctx, password, ttl); err != nil {
		return api.SPICEDisplay{}, err
	}
	return api.SPICEDisplay{
		GuestName: vm.Spec().Name, ProxyHost: node.Mgmt, ProxyPort: s.APIPort, Certificate: s.Certificate(),
	}, nil
}

// DialSPICE implements api.SPICE.
func (s *SPICE) DialSPICE(ctx context.Context, id model.VMID) (io.ReadWriteCloser, error) {
	vm, err := runningVM(s.Files, s.Processes, id)
	if err != nil {
		return nil, err
	}
	return vm.DialSPICE(ctx)
}
