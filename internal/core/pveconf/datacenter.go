package pveconf

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// ShutdownPolicy determines what happens to HA resources when their node shuts down cleanly.
type ShutdownPolicy string

// The policies of datacenter.cfg's ha: shutdown_policy=….
const (
	ShutdownConditional ShutdownPolicy = "conditional" // a reboot freezes, a shutdown fails over
	ShutdownFreeze      ShutdownPolicy = "freeze"      // resources wait for their node
	ShutdownFailover    ShutdownPolicy = "failover"    // resources are recovered elsewhere once the node is down
	ShutdownMigrate     ShutdownPolicy = "migrate"     // resources migrate away first, and return later
)

// CRS holds the scheduler settings of datacenter.cfg (crs).
type CRS struct {
	// Mode is basic, static or dynamic.
	Mode             string
	RebalanceOnStart bool
	AutoRebalance    bool
	// Threshold and Margin are fractions, 0 to 1; the file has percent.
	Threshold, Margin float64
	// HoldRounds is the hold duration in rounds of Proxmox VE's manager; see [CRS.Hold].
	HoldRounds float64
	// Method is bruteforce or topsis.
	Method string
}

// HoldRound is the length of one round of the hold duration. Proxmox VE's manager runs every 10 s according to its
// manual, and every 20 s in its simulator. The longer value avoids needless migrations.
const HoldRound = 20 * time.Second

// Hold is how long an imbalance must last.
func (c CRS) Hold() time.Duration { return time.Duration(c.HoldRounds * float64(HoldRound)) }

// DatacenterHA holds the HA settings of datacenter.cfg.
type DatacenterHA struct {
	ShutdownPolicy ShutdownPolicy
	CRS            CRS
	// Tolerate is failures-to-tolerate, which Proxmox VE does not have: the number of node failures after which all
	// guests must be recoverable. 0 requires nothing. A start that would violate it is refused, or allowed with a
	// warning if TolerateWarn is set.
	Tolerate     int
	TolerateWarn bool
	// MemoryPercent and ReserveMiB are memory-overcommit, which Proxmox VE does not have. A node's guests may have
	// MemoryPercent of the memory that remains after the reserve.
	MemoryPercent int
	ReserveMiB    int64
}

// DefaultDatacenterHA returns the settings of an empty datacenter.cfg. The scheduler's defaults are those of the
// Proxmox VE API.
func DefaultDatacenterHA() DatacenterHA {
	return DatacenterHA{
		ShutdownPolicy: ShutdownConditional,
		CRS:            CRS{Mode: "basic", Threshold: 0.3, Margin: 0.1, HoldRounds: 3, Method: "bruteforce"},
		MemoryPercent:  100, ReserveMiB: 1024,
	}
}

// Datacenter is datacenter.cfg, a list of "key: value" lines. The zero value is an empty file.
type Datacenter struct {
	lines []string
}

// ParseDatacenter parses datacenter.cfg and preserves all lines. For a malformed line or a duplicate key, it returns a
// *model.InvalidError with the line number.
func ParseDatacenter(text []byte) (Datacenter, error) {
	var d Datacenter
	seen := map[string]int{}
	for i, line := range strings.Split(strings.TrimSuffix(string(text), "\n"), "\n") {
		d.lines = append(d.lines, line)
		trimmed := strings.TrimSpace(line)
		if trimmed == "" || trimmed[0] == '#' {
			continue
		}
		key, _, ok := datacenterLine(line)
		if !ok {
			return Datacenter{}, invalidLine(i+1, "line", "invalid setting %q; use the form \"key: value\"", trimmed)
		}
		if at, twice := seen[key]; twice {
			return Datacenter{}, invalidLine(i+1, key, "already set in line %d; remove one of the two", at)
		}
		seen[key] = i + 1
	}
	if len(text) == 0 {
		d.lines = nil
	}
	return d, nil
}

func datacenterLine(line string) (key, value string, ok bool) {
	key, value, ok = strings.Cut(line, ":")
	if !ok || !optionKey.MatchString(key) {
		return "", "", false
	}
	return key, strings.TrimSpace(value), true
}

// Print writes the file.
func (d Datacenter) Print() []byte {
	if len(d.lines) == 0 {
		return nil
	}
	return []byte(strings.Join(d.lines, "\n") + "\n")
}

// Get returns the value of key and its line, counted from 1.
func (d Datacenter) Get(key string) (value string, line int, ok bool) {
	for i, l := range d.lines {
		if k, v, is := datacenterLine(l); is && k == key {
			return v, i + 1, true
		}
	}
	return "", 0, false
}

// Keys lists the keys in the order of the file.
func (d Datacenter) Keys() []string {
	var out []string
	for _, l := range d.lines {
		if k, _, ok := datacenterLine(l); ok && !strings.HasPrefix(strings.TrimSpace(l), "#") {
			out = append(out, k)
		}
	}
	return out
}

// With returns a copy of d with key set, in place or at the end. An empty value removes the line.
func (d Datacenter) With(key, value string) Datacenter {
	lines := slices.Clone(d.lines)
	_, line, ok := d.Get(key)
	switch {
	case ok && value == "":
		lines = slices.Delete(lines, line-1, line)
	case ok:
		lines[line-1] = key + ": " + value
	case value != "":
		lines = append(lines, key+": "+value)
	}
	return Datacenter{lines}
}

// HA parses the keys ha, crs, failures-to-tolerate and memory-overcommit. Errors are *model.InvalidError with the line
// number.
func (d Datacenter) HA() (DatacenterHA, error) {
	out := DefaultDatacenterHA()
	if err := d.props("ha", haKeys(), out.setHA); err != nil {
		return DatacenterHA{}, err
	}
	if err := d.props("failures-to-tolerate", tolerateKeys(), out.setTolerate); err != nil {
		return DatacenterHA{}, err
	}
	if err := d.props("memory-overcommit", memoryKeys(), out.setMemory); err != nil {
		return DatacenterHA{}, err
	}
	auto, needs := false, ""
	err := d.props("crs", crsKeys(), func(key, value string) error {
		auto = auto || key == "ha-auto-rebalance"
		if strings.HasPrefix(key, "ha-auto-rebalance-") {
			needs = key
		}
		return out.CRS.set(key, value)
	})
	if err != nil {
		return DatacenterHA{}, err
	}
	if needs != "" && !auto {
		_, line, _ := d.Get("crs")
		return DatacenterHA{}, invalidLine(line, "crs",
			"%s requires ha-auto-rebalance; add ha-auto-rebalance=1 or remove the option", needs)
	}
	return out, nil
}

func haKeys() []string { return []string{"shutdown_policy"} }

func tolerateKeys() []string { return []string{"nodes", "policy"} }

func memoryKeys() []string { return []string{"percent", "reserve"} }

// propsFormat returns the format with these keys. The key name is optional for nodes, percent and type.
func propsFormat(keys []string) Format {
	f := Format{Keys: keys}
	if slices.Contains([]string{"nodes", "percent", "type"}, keys[0]) {
		f.Default = keys[0]
	}
	return f
}

// maxTolerate exceeds any realistic number of node failures.
const maxTolerate = 99

func (h *DatacenterHA) setTolerate(key, value string) error {
	if key == "policy" {
		h.TolerateWarn = value == "warn"
		return settingOf("failures-to-tolerate", key, value, "refuse", "warn")
	}
	n, err := strconv.Atoi(value)
	if err != nil || n < 0 || n > maxTolerate {
		return model.Invalidf("failures-to-tolerate", "invalid number of nodes %q; use 0 to %d", value, maxTolerate)
	}
	h.Tolerate = n
	return nil
}

// Limits of memory-overcommit. The reserve covers values below 100%, and neither KSM nor swap can sustain more than
// 1000%.
const (
	maxOvercommit = 1000
	minReserveMiB = 256
	maxReserveMiB = 1 << 24
)

func (h *DatacenterHA) setMemory(key, value string) error {
	n, err := strconv.Atoi(value)
	switch {
	case key == "reserve" && (err != nil || n < minReserveMiB || n > maxReserveMiB):
		return model.Invalidf("memory-overcommit", "invalid value reserve=%s; use %d to %d MiB",
			value, minReserveMiB, maxReserveMiB)
	case key == "reserve":
		h.ReserveMiB = int64(n)
	case err != nil || n < 100 || n > maxOvercommit:
		return model.Invalidf("memory-overcommit", "invalid value %q; use 100 to %d (percent of a node's memory)",
			value, maxOvercommit)
	default:
		h.MemoryPercent = n
	}
	return nil
}

func crsKeys() []string {
	return []string{
		"ha", "ha-rebalance-on-start", "ha-auto-rebalance", "ha-auto-rebalance-threshold",
		"ha-auto-rebalance-method", "ha-auto-rebalance-hold-duration", "ha-auto-rebalance-margin",
	}
}

// props reads a line's property string.
func (d Datacenter) props(name string, keys []string, set func(key, value string) error) error {
	text, line, ok := d.Get(name)
	if !ok {
		return nil
	}
	ps, err := ParseProps(name, propsFormat(keys), text)
	if err != nil {
		return atLine(err, name, line)
	}
	for _, p := range ps {
		if err := set(p.Key, p.Value); err != nil {
			return atLine(err, name, line)
		}
	}
	return nil
}

func (h *DatacenterHA) setHA(key, value string) error {
	policies := []string{"conditional", "freeze", "failover", "migrate"}
	h.ShutdownPolicy = ShutdownPolicy(value)
	return settingOf("ha", key, value, policies...)
}

func (c *CRS) set(key, value string) (err error) {
	switch key {
	case "ha":
		c.Mode = value
		return settingOf("crs", key, value, "basic", "static", "dynamic")
	case "ha-rebalance-on-start":
		c.RebalanceOnStart, err = flag("crs", key, value)
	case "ha-auto-rebalance":
		c.AutoRebalance, err = flag("crs", key, value)
	case "ha-auto-rebalance-method":
		c.Method = value
		return settingOf("crs", key, value, "bruteforce", "topsis")
	case "ha-auto-rebalance-threshold":
		c.Threshold, err = number(key, value, 100)
		c.Threshold /= 100
	case "ha-auto-rebalance-margin":
		c.Margin, err = number(key, value, 100)
		c.Margin /= 100
	case "ha-auto-rebalance-hold-duration":
		c.HoldRounds, err = number(key, value, maxHold)
	}
	return err
}

// maxHold limits the hold duration to a year, so that it fits a time.Duration.
const maxHold = 365 * 24 * 3600 / 20

func settingOf(param, key, value string, allowed ...string) error {
	if slices.Contains(allowed, value) {
		return nil
	}
	return model.Invalidf(param, "invalid value %s=%s; use %s", key, value, strings.Join(allowed, ", "))
}

func flag(param, key, value string) (bool, error) {
	if v, err := parseBool(key, value); err == nil {
		return v, nil
	}
	return false, model.Invalidf(param, "%s=%s is not a boolean; use 1 or 0", key, value)
}

func number(key, value string, most float64) (float64, error) {
	v, err := strconv.ParseFloat(value, 64)
	if err != nil || !(v >= 0 && v <= most) {
		return 0, model.Invalidf("crs", "invalid value %s=%s; use a number from 0 to %g", key, value, most)
	}
	return v, nil
}
