package access

import (
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// SPICELifetime is how long a SPICE ticket and its password are valid, as in Proxmox VE.
const SPICELifetime = 30 * time.Second

const (
	forSPICE    = "spice"
	spicePrefix = "pvespiceproxy"
)

// SPICETarget is the display that a SPICE ticket leads to.
type SPICETarget struct {
	Node string
	VMID model.VMID
	// Session tells the tickets of one guest apart. It consists of lower-case letters and digits.
	Session string
}

// SPICETicket returns a ticket that is valid for SPICELifetime. k must not be empty. Viewers treat the ticket as a host
// name and convert it to lower case, so it has only lower-case letters, digits and dots.
func (k Keys) SPICETicket(t SPICETarget, now time.Time) string {
	text := fmt.Sprintf("%s.%08x.%d.%x.%s", spicePrefix, now.Unix(), t.VMID, t.Node, t.Session)
	signature, _ := base64.StdEncoding.DecodeString(k[0].sign(forSPICE, text)) // sign has just encoded it
	return text + "." + hex.EncodeToString(signature)
}

// VerifySPICE returns the target of a ticket, or ErrTicket if the ticket is not valid now.
func (k Keys) VerifySPICE(ticket string, now time.Time) (SPICETarget, error) {
	fields := strings.Split(ticket, ".")
	if len(fields) != 6 || !fresh(fields[1], SPICELifetime, now) {
		return SPICETarget{}, ErrTicket
	}
	signature, err := hex.DecodeString(fields[5])
	text := strings.Join(fields[:5], ".")
	if err != nil || !k.signedBy(forSPICE, text, base64.StdEncoding.EncodeToString(signature)) {
		return SPICETarget{}, ErrTicket
	}
	id, err := model.ParseVMID(fields[2])
	node, nodeErr := hex.DecodeString(fields[3])
	if err != nil || nodeErr != nil {
		return SPICETarget{}, ErrTicket
	}
	return SPICETarget{Node: string(node), VMID: id, Session: fields[4]}, nil
}
