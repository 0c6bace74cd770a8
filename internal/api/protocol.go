package api

// Coverage reports which parts of Proxmox VE's API are implemented.
type Coverage struct {
	Version string          `json:"version"` // the Proxmox VE version compared with
	Built   []CoveredMethod `json:"built"`
	Missing []CoveredMethod `json:"missing"`
}

// CoveredMethod is one method of one path.
type CoveredMethod struct {
	Method string `json:"method"`
	Path   string `json:"path"`
	// Unsupported are the Proxmox VE parameters for which only the default is accepted, and Extra those that only Sauh
	// has. Both are set only for implemented methods.
	Unsupported []string `json:"lacks,omitempty"`
	Extra       []string `json:"more,omitempty"`
}

// The Proxmox VE version whose API this server implements. Clients select features by it, so Sauh's own version is
// reported separately.
const (
	PVERelease = "9.2"
	PVEVersion = "9.2.0"
)

// Prefix starts every API path.
const Prefix = "/api2/json"
