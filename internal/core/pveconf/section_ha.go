package pveconf

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// HAState is the requested state of an HA resource.
type HAState string

// The states of ha/resources.cfg. "enabled" is read as started.
const (
	HAStarted  HAState = "started"  // running; restarted in place, or recovered if its node fails
	HAStopped  HAState = "stopped"  // stopped; reassigned if its node fails, so that it can be started
	HADisabled HAState = "disabled" // stopped and never reassigned
	HAIgnored  HAState = "ignored"  // not managed by HA
)

// HAResource is one section of ha/resources.cfg.
type HAResource struct {
	Type string // "vm", "ct"; any other word of lower-case letters is read too
	ID   string // as written in the file, "100"
	VMID model.VMID
	// State is the requested state. The default is started.
	State HAState
	// MaxRestart and MaxRelocate limit the start attempts on the same node and on other nodes. Both default to 1.
	MaxRestart, MaxRelocate int
	// Failback defaults to true.
	Failback bool
	// AutoRebalance allows automatic rebalancing to migrate the resource. It defaults to true.
	AutoRebalance bool
	// Group is a section of ha/groups.cfg, the form that preceded rules; see [GroupsToRules].
	Group   string
	Comment string
	// Order ranks resources that start at the same time, from 1 (first) to 9999; 0 is last. Proxmox VE does not have
	// it, nor After and ResetOn.
	Order int
	// After lists the guests that must be running before this one starts.
	After []HAAfter
	// ResetOn lists the failures that reset the guest: "panicked", and "silent" for an unresponsive guest agent.
	ResetOn []string
	// Unsupported is the reason why Sauh cannot manage the resource, or "". Such a section is kept unchanged.
	Unsupported string
	// Section is the source section. It preserves order, comments and unknown keys.
	Section Section
}

// HAAfter is a start dependency on a guest. If WaitForAgent is set, its QEMU guest agent must have responded; otherwise
// it must have run for Delay.
type HAAfter struct {
	VMID         model.VMID
	Kind         model.GuestKind // "" for a bare ID
	WaitForAgent bool            `json:"Answers"`
	Delay        time.Duration   // whole seconds; 0 with WaitForAgent
}

// SID is the guest's name as it was written: "vm:100", "ct:100" or "100".
func (a HAAfter) SID() string {
	if a.Kind == "" {
		return a.VMID.String()
	}
	return a.Kind.SID(a.VMID)
}

// String is the form of the file: "vm:100:agent", "vm:100:30", or "vm:100" for no delay.
func (a HAAfter) String() string {
	switch {
	case a.WaitForAgent:
		return a.SID() + ":agent"
	case a.Delay > 0:
		return a.SID() + ":" + strconv.Itoa(int(a.Delay/time.Second))
	}
	return a.SID()
}

// SID is the resource's name, "vm:100".
func (r HAResource) SID() string { return r.Type + ":" + r.ID }

// Kind is the kind of the resource's guest.
func (r HAResource) Kind() model.GuestKind {
	if r.Type == "ct" {
		return model.CT
	}
	return model.VM
}

// ParseHAResources parses ha/resources.cfg. Resources of types other than vm and ct are returned with Unsupported set.
// Errors are *model.InvalidError with the line number.
func ParseHAResources(text []byte) ([]HAResource, error) {
	f, err := ParseSections(text)
	if err != nil {
		return nil, err
	}
	var out []HAResource
	vms := map[model.VMID]bool{}
	for _, s := range f.Sections {
		r, err := HAResourceFromSection(s)
		if err != nil {
			return nil, err
		}
		out = append(out, r)
		if r.Type == "vm" {
			vms[r.VMID] = true
		}
	}
	for i, r := range out {
		if r.Type == "ct" && vms[r.VMID] { // earlier releases allowed both
			out[i].Unsupported = model.VM.SID(r.VMID) + " has the same guest ID"
		}
	}
	return out, nil
}

// HAResourceFromSection reads one section of ha/resources.cfg; errors as ParseHAResources.
func HAResourceFromSection(s Section) (HAResource, error) {
	r := HAResource{Type: s.Type, ID: s.ID, Section: s}
	var err error
	if r.VMID, err = model.ParseVMID(s.ID); err != nil {
		return HAResource{}, invalidLine(s.Line, s.Type, "invalid guest ID %q; use a number from %d to %d",
			s.ID, model.MinVMID, model.MaxVMID)
	}
	if s.Type != "vm" && s.Type != "ct" {
		r.Unsupported = fmt.Sprintf("resource type %q is not supported by this version; only vm and ct are supported",
			s.Type)
	}
	if !haSID.MatchString(r.SID()) {
		return HAResource{}, invalidLine(s.Line, "type",
			"invalid HA resource type %q; use lowercase letters, such as vm", s.Type)
	}
	if r.State, err = haState(s); err != nil {
		return HAResource{}, err
	}
	if r.MaxRestart, err = s.count("max_restart"); err != nil {
		return HAResource{}, err
	}
	if r.MaxRelocate, err = s.count("max_relocate"); err != nil {
		return HAResource{}, err
	}
	if r.Failback, err = s.boolean("failback", true); err != nil {
		return HAResource{}, err
	}
	if r.AutoRebalance, err = s.boolean("auto-rebalance", true); err != nil {
		return HAResource{}, err
	}
	if r.Group, _ = s.Get("group"); r.Group != "" && !configID.MatchString(r.Group) {
		return HAResource{}, s.invalid("group",
			"invalid group name %q; start with a letter, followed by one or more letters, digits, '-' or '_'", r.Group)
	}
	r.Comment, _ = s.Get("comment")
	return r, r.readOrder(s)
}

// readOrder reads the keys that Proxmox VE does not have.
func (r *HAResource) readOrder(s Section) error {
	if v, ok := s.Get("order"); ok {
		var err error
		if r.Order, err = strconv.Atoi(v); err != nil || r.Order < 1 || r.Order > maxOrder {
			return s.invalid("order", "invalid order %q; use 1 to %d (lower numbers start first)", v, maxOrder)
		}
	}
	for _, w := range s.list("after") {
		a, ok := parseAfter(w)
		switch {
		case !ok:
			return s.invalid("after",
				"invalid dependency %q; use vm:100 to wait until that guest is running, vm:100:agent until its "+
					"guest agent responds, or vm:100:30 until it has been running for 30 s (at most %d)",
				w, int(maxAfter/time.Second))
		case a.VMID == r.VMID:
			return s.invalid("after", "%s cannot wait for itself", r.SID())
		case slices.ContainsFunc(r.After, func(o HAAfter) bool { return o.VMID == a.VMID }):
			return s.invalid("after", "%s is listed twice; remove one of the two", a.SID())
		}
		r.After = append(r.After, a)
	}
	for _, w := range s.list("reset-on") {
		if w != "panicked" && w != "silent" {
			return s.invalid("reset-on", "invalid value %q; use panicked, silent or both", w)
		}
		r.ResetOn = append(r.ResetOn, w)
	}
	return nil
}

const (
	maxOrder = 9999
	// maxAfter is below the timeout for which a guest waits for its dependencies.
	maxAfter = 4 * time.Minute
)

func parseAfter(w string) (a HAAfter, ok bool) {
	a.Kind, w = cutSID(w)
	id, how, has := strings.Cut(w, ":")
	var err error
	if a.VMID, err = model.ParseVMID(id); err != nil {
		return a, false
	}
	if how == "agent" {
		a.WaitForAgent = true
	} else if has {
		n, err := strconv.Atoi(how)
		a.Delay = time.Duration(n) * time.Second
		if err != nil || n < 0 || n > int(maxAfter/time.Second) {
			return a, false
		}
	}
	return a, true
}

func haState(s Section) (HAState, error) {
	v, ok := s.Get("state")
	if !ok || v == "enabled" {
		return HAStarted, nil
	}
	states := []HAState{HAStarted, HAStopped, HADisabled, HAIgnored}
	if !slices.Contains(states, HAState(v)) {
		return "", s.invalid("state", "invalid state %q; use started, stopped, disabled or ignored", v)
	}
	return HAState(v), nil
}

// count parses a number of attempts. The default is 1, as in Proxmox VE.
func (s Section) count(key string) (int, error) {
	v, ok := s.Get(key)
	if !ok {
		return 1, nil
	}
	n, err := strconv.Atoi(v)
	if err != nil || n < 0 {
		return 0, s.invalid(key, "invalid number of attempts %q; use 0 or more", v)
	}
	return n, nil
}

// PrintHAResources prints ha/resources.cfg from the resources' fields, keeping the lines of unchanged fields. Comments
// after the last section are dropped; edit the SectionFile to keep them.
func PrintHAResources(resources []HAResource) ([]byte, error) {
	var f SectionFile
	for _, r := range resources {
		s, err := r.section()
		if err != nil {
			return nil, err
		}
		f.Sections = append(f.Sections, s)
	}
	return f.Print()
}

// section writes the fields that differ from those in r.Section back into it, and validates the result.
func (r HAResource) section() (Section, error) {
	s := r.Section
	s.Type, s.ID = r.Type, r.ID
	old := HAResource{AutoRebalance: true}
	if read, err := HAResourceFromSection(s); err == nil {
		old = read
	}
	if r.State != old.State || s.Line == 0 {
		s = s.With("state", string(r.State))
	}
	if r.MaxRestart != old.MaxRestart {
		s = s.With("max_restart", strconv.Itoa(r.MaxRestart))
	}
	if r.MaxRelocate != old.MaxRelocate {
		s = s.With("max_relocate", strconv.Itoa(r.MaxRelocate))
	}
	if r.Failback != old.Failback {
		s = s.With("failback", digit(r.Failback))
	}
	if r.AutoRebalance != old.AutoRebalance {
		s = s.With("auto-rebalance", digit(r.AutoRebalance))
	}
	switch {
	case r.Group == old.Group:
	case r.Group == "":
		s = s.Without("group")
	default:
		s = s.With("group", r.Group)
	}
	switch {
	case r.Comment == old.Comment:
	case r.Comment == "":
		s = s.Without("comment")
	default:
		s = s.With("comment", r.Comment)
	}
	if r.Order != old.Order {
		s = s.withWord("order", number0(r.Order))
	}
	if !slices.Equal(r.After, old.After) {
		words := make([]string, len(r.After))
		for i, a := range r.After {
			words[i] = a.String()
		}
		s = s.withWord("after", strings.Join(words, ","))
	}
	if !slices.Equal(r.ResetOn, old.ResetOn) {
		s = s.withWord("reset-on", strings.Join(r.ResetOn, ","))
	}
	_, err := HAResourceFromSection(s)
	return s, err
}

// withWord sets key, or removes it where the value is "".
func (s Section) withWord(key, value string) Section {
	if value == "" {
		return s.Without(key)
	}
	return s.With(key, value)
}

func number0(n int) string {
	if n == 0 {
		return ""
	}
	return strconv.Itoa(n)
}
