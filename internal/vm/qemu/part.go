package qemu

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Option is one pair of an Argument. Value is a string, a bool, a whole number or an Argument.
type Option struct {
	Name  string
	Value any
}

// Argument describes one thing to QEMU, in the order in which the command line has it. The same pairs, as a JSON
// object, are the arguments of the QMP command that adds the thing to a machine that runs. Types matter there: QEMU takes
// a number or a bool only where the property is one, and "on" where it is an OnOffAuto.
type Argument []Option

// String prints a as the command line has it, "virtio-blk-pci,id=virtio0,addr=0xa": the first pair without its name.
func (a Argument) String() string {
	var b strings.Builder
	for i, o := range a {
		if i > 0 {
			b.WriteString("," + o.Name + "=")
		}
		if on, ok := o.Value.(bool); ok {
			b.WriteString(onOff(on))
		} else {
			b.WriteString(escape(fmt.Sprint(o.Value)))
		}
	}
	return b.String()
}

// MarshalJSON implements json.Marshaler.
func (a Argument) MarshalJSON() ([]byte, error) {
	var b bytes.Buffer
	b.WriteByte('{')
	for i, o := range a {
		name, err := json.Marshal(o.Name)
		if err != nil {
			return nil, err
		}
		value, err := json.Marshal(o.Value)
		if err != nil {
			return nil, err
		}
		if i > 0 {
			b.WriteByte(',')
		}
		b.Write(name)
		b.WriteByte(':')
		b.Write(value)
	}
	b.WriteByte('}')
	return b.Bytes(), nil
}

// UnmarshalJSON implements json.Unmarshaler, and keeps the order.
func (a *Argument) UnmarshalJSON(text []byte) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	if t, err := d.Token(); err != nil || t != json.Delim('{') {
		return errors.Join(errors.New("QEMU argument is not a JSON object"), err)
	}
	*a = nil
	for d.More() {
		name, err := d.Token()
		if err != nil {
			return err
		}
		value, err := d.Token()
		if err != nil {
			return err
		}
		switch v := value.(type) {
		case string, bool:
		case json.Number:
			n, err := strconv.Atoi(v.String())
			if err != nil {
				return err
			}
			value = n
		default:
			return fmt.Errorf("invalid value %v for %v in a QEMU argument: expected a string, boolean or integer", v, name)
		}
		*a = append(*a, Option{fmt.Sprint(name), value})
	}
	return nil
}

// text returns the value of a pair that is a text, "" without one.
func (a Argument) text(name string) string {
	for _, o := range a {
		if v, ok := o.Value.(string); ok && o.Name == name {
			return v
		}
	}
	return ""
}

// set gives a pair that is there another value.
func (a Argument) set(name string, value any) {
	for i := range a {
		if a[i].Name == name {
			a[i].Value = value
		}
	}
}

// Kind is what a Part is, by the name of its option on the command line.
type Kind string

// The kinds.
const (
	KindObject  Kind = "object"   // an iothread, a piece of memory
	KindNode    Kind = "blockdev" // a node of the block layer
	KindBackend Kind = "netdev"   // the node's end of a network card
	KindDevice  Kind = "device"   // what the guest sees
	KindAudio   Kind = "audiodev" // where sound goes; not to be added later
)

// Part is one of the things that a disk or a card is made of.
type Part struct {
	Kind     Kind     `json:"kind"`
	Argument Argument `json:"argument"`
}

// Command is a QMP command, for Process.Execute.
type Command struct {
	Name string
	Args any
}

// ID is the name by which QEMU knows the part.
func (p Part) ID() string {
	if p.Kind == KindNode {
		return p.Argument.text("node-name")
	}
	return p.Argument.text("id")
}

// Add is the command that adds the part to a machine that runs.
func (p Part) Add() Command {
	name := map[Kind]string{KindObject: "object-add", KindNode: "blockdev-add", KindBackend: "netdev_add", KindDevice: "device_add"}[p.Kind]
	return Command{name, p.Argument}
}

// Remove is the command that takes the part out again. For a device it only asks the guest to let go: the event
// DEVICE_DELETED tells when it has, and what the device was made of stays in use until then.
func (p Part) Remove() Command {
	name := map[Kind]string{KindObject: "object-del", KindNode: "blockdev-del", KindBackend: "netdev_del", KindDevice: "device_del"}[p.Kind]
	if p.Kind == KindNode {
		return Command{name, Argument{{"node-name", p.ID()}}}
	}
	return Command{name, Argument{{"id", p.ID()}}}
}

// argv prints parts as arguments. Nodes are written in JSON, where a path needs no quoting, and objects, whose lists
// have no other form.
func argv(parts []Part) []string {
	var a []string
	for _, p := range parts {
		text := p.Argument.String()
		if p.Kind == KindNode || p.Kind == KindObject {
			text = asJSON(p.Argument)
		}
		a = append(a, "-"+string(p.Kind), text)
	}
	return a
}

func asJSON(a Argument) string {
	text, err := json.Marshal(a)
	if err != nil {
		panic(err) // texts, numbers and booleans always have a JSON form
	}
	return string(text)
}

// escape doubles the commas of a value inside QEMU's key=value lists.
func escape(s string) string { return strings.ReplaceAll(s, ",", ",,") }

func onOff(b bool) string {
	if b {
		return "on"
	}
	return "off"
}
