package api

// Coverage says what of Proxmox VE's API there is.
type Coverage struct {
	Version string          `json:"version"` // of the Proxmox VE whose API is compared with
	Built   []CoveredMethod `json:"built"`
	Missing []CoveredMethod `json:"missing"`
}

// CoveredMethod is one method of one path.
type CoveredMethod struct {
	Method string `json:"method"`
	Path   string `json:"path"`
	// Lacks are parameters of Proxmox VE that only their default is accepted of, More those that Sauh has beyond it. Both are for what is built.
	Lacks []string `json:"lacks,omitempty"`
	More  []string `json:"more,omitempty"`
}

// Level is the level of the Proxmox VE API that this server speaks. Clients switch
// features by it, so it is not Sauh's own version, which stands beside it.
const (
	LevelRelease = "9.2"
	LevelVersion = "9.2.0"
)

// Prefix stands before every path of the API.
const Prefix = "/api2/json"
