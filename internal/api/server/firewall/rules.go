package firewall

import (
	"net/http"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/pveconf"
)

func (rf requestFile) groups() (any, error) {
	out := []rest.Object{}
	for _, g := range rf.Groups {
		out = append(out, rf.row(g.Comment, rest.Object{"group": g.Name}))
	}
	return out, nil
}

// addGroup creates a security group or, with rename, changes the name and comment of an existing one.
func (rf requestFile) addGroup() error {
	next := firewall.Group{Name: rf.args["group"], Comment: rf.args["comment"]}
	if old := rf.args["rename"]; old != "" {
		i := rf.Group(old)
		if i < 0 {
			return rest.InvalidParam("group", "Security group '%s' does not exist", old)
		}
		if next.Rules = rf.Groups[i].Rules; !rf.args.Has("comment") {
			next.Comment = rf.Groups[i].Comment
		}
		rf.Groups = slices.Delete(rf.Groups, i, i+1)
	}
	return rf.AddGroup(next)
}

func (rf requestFile) removeGroup() error {
	rules, err := rf.list()
	if err != nil {
		return err
	}
	if len(*rules) > 0 {
		return rest.Errorf(http.StatusInternalServerError, "Security group '%s' is not empty", rf.args["group"])
	}
	i := rf.Group(rf.args["group"])
	rf.Groups = slices.Delete(rf.Groups, i, i+1)
	return nil
}

// list returns the rules of the group that the path names, or else the file's own rules.
func (rf requestFile) list() (*[]firewall.Rule, error) {
	name := rf.args["group"]
	if name == "" {
		return &rf.Rules, nil
	}
	i := rf.Group(name)
	if i < 0 {
		return nil, rest.NotFoundf("no such security group '%s'", name)
	}
	return &rf.Groups[i].Rules, nil
}

func (rf requestFile) rules() (any, error) {
	rules, err := rf.list()
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for i, r := range *rules {
		out = append(out, rf.ruleRow(i, r))
	}
	return out, nil
}

// ruleTexts are the string fields of a rule.
const ruleTexts = "type action macro iface source dest proto dport sport icmp-type log comment"

func (rf requestFile) ruleRow(i int, r firewall.Rule) rest.Object {
	o := rest.Object{"pos": i, "enable": rest.Bit(!r.Disabled), "digest": rf.digest}
	for name := range strings.FieldsSeq(ruleTexts) {
		rest.SetNonEmpty(o, name, *r.Field(name))
	}
	return o
}

// findRule returns the rule list and the position that the path names.
func (rf requestFile) findRule() (rules *[]firewall.Rule, i int, err error) {
	if rules, err = rf.list(); err != nil {
		return nil, 0, err
	}
	if i = int(rf.args.Int("pos", -1)); i < 0 || i >= len(*rules) {
		return nil, 0, rest.NotFoundf("no rule at position %s", rf.args["pos"])
	}
	return rules, i, nil
}

func (rf requestFile) rule() (any, error) {
	rules, i, err := rf.findRule()
	if err != nil {
		return nil, err
	}
	return rf.ruleRow(i, (*rules)[i]), nil
}

// fill copies the request's parameters to a rule. An empty value or a dash clears a field.
func (rf requestFile) fill(r *firewall.Rule) error {
	if rf.args.Has("enable") {
		r.Disabled = rf.args["enable"] == "0"
	}
	for name := range strings.FieldsSeq(ruleTexts) {
		if value, given := rf.args[name]; given {
			if value == "-" {
				value = ""
			}
			*r.Field(name) = value
		}
	}
	for _, name := range pveconf.SplitList(rf.args["delete"]) {
		switch field := r.Field(name); {
		case name == "enable":
			r.Disabled = true
		case field == nil || name == "type" || name == "action":
			return rest.InvalidParam("delete", "no such property '%s', or it is required and cannot be deleted", name)
		default:
			*field = ""
		}
	}
	return firewall.CheckRule(rf.kind, rf.args["group"] != "", r)
}

// addRule inserts the rule first, and disabled unless the request enables it, as Proxmox VE does.
func (rf requestFile) addRule() error {
	rules, err := rf.list()
	if err != nil {
		return err
	}
	r := firewall.Rule{Disabled: true}
	if err := rf.fill(&r); err != nil {
		return err
	}
	*rules = slices.Insert(*rules, 0, r)
	return nil
}

func (rf requestFile) changeRule() error {
	rules, i, err := rf.findRule()
	if err != nil {
		return err
	}
	if !rf.args.Has("moveto") {
		return rf.fill(&(*rules)[i])
	}
	r, to := (*rules)[i], int(min(rf.args.Int("moveto", 0), int64(len(*rules))))
	if *rules = slices.Delete(*rules, i, i+1); to > i {
		to-- // it goes before the rule that was there
	}
	*rules = slices.Insert(*rules, to, r)
	return nil
}

func (rf requestFile) removeRule() error {
	rules, i, err := rf.findRule()
	if err != nil {
		return err
	}
	*rules = slices.Delete(*rules, i, i+1)
	return nil
}
