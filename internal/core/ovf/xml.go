package ovf

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// MaxSize is the size of the largest descriptor, in bytes. Most have a few KiB; translated licenses make some large.
const MaxSize = 4 << 20

// Real descriptors are about ten levels deep and have at most a few thousand elements.
const (
	maxDepth    = 64
	maxElements = 50_000
	maxAttrs    = 100
)

// maxText is how many bytes of a text or an attribute are kept. Only licenses and embedded data are longer.
const maxText = 8 << 10

// element is an XML element. Names have no namespace, because it differs between OVF versions and kinds of items.
// The methods treat nil as an empty element, so that lookups can be chained.
type element struct {
	name     string
	attrs    []xml.Attr
	text     []byte
	children []*element
}

// parseXML returns the descriptor's Envelope.
func parseXML(data []byte) (*element, error) {
	if len(data) > MaxSize {
		return nil, fmt.Errorf("the descriptor is larger than %d MiB", MaxSize>>20)
	}
	decoder := xml.NewDecoder(bytes.NewReader(data))
	decoder.CharsetReader = func(charset string, input io.Reader) (io.Reader, error) {
		decoder.CharsetReader = nil // each further declaration would convert the text again, and could double its size
		return fromLatin1(charset, input)
	}
	document := &element{}
	open := []*element{document}
	for count := 0; ; {
		token, err := decoder.Token()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, fmt.Errorf("the descriptor is not valid XML in UTF-8: %s", clip(err.Error()))
		}
		current := open[len(open)-1]
		switch token := token.(type) {
		case xml.StartElement:
			if count++; count > maxElements || len(open) > maxDepth || len(token.Attr) > maxAttrs {
				return nil, errors.New("the descriptor has too many elements or attributes, or is nested too deeply")
			}
			e := newElement(token)
			current.children = append(current.children, e)
			open = append(open, e)
		case xml.EndElement:
			open = open[:len(open)-1]
		case xml.CharData:
			current.text = append(current.text, token[:min(len(token), maxText-len(current.text))]...)
		case xml.Directive:
			return nil, errors.New("the descriptor has a DOCTYPE declaration, which OVF does not use")
		}
	}
	if envelope := document.child("Envelope"); envelope != nil {
		return envelope, nil
	}
	return nil, errors.New("the file is not an OVF descriptor: it has no Envelope element")
}

func fromLatin1(charset string, input io.Reader) (io.Reader, error) {
	if !slices.Contains([]string{"iso-8859-1", "us-ascii"}, strings.ToLower(charset)) {
		return nil, errors.New("unsupported encoding")
	}
	data, err := io.ReadAll(input)
	var out bytes.Buffer
	for _, b := range data {
		out.WriteRune(rune(b))
	}
	return &out, err
}

func newElement(start xml.StartElement) *element {
	e := &element{name: start.Name.Local, attrs: start.Attr}
	// OVF 0.9 writes <Section xsi:type="ovf:DiskSection_Type"> for <DiskSection>.
	if kind := e.attr("type"); kind != "" && (e.name == "Section" || e.name == "Content") {
		e.name = strings.TrimSuffix(kind[strings.LastIndex(kind, ":")+1:], "_Type")
	}
	return e
}

func (e *element) attr(name string) string {
	if e == nil {
		return ""
	}
	for _, a := range e.attrs {
		if a.Name.Local == name && a.Name.Space != "xmlns" {
			return cleanText(a.Value[:min(len(a.Value), maxText)])
		}
	}
	return ""
}

// all returns the children that have one of the names.
func (e *element) all(names ...string) (found []*element) {
	if e == nil {
		return nil
	}
	for _, c := range e.children {
		if slices.Contains(names, c.name) {
			found = append(found, c)
		}
	}
	return found
}

// child returns the first child with that name. It ignores case: OVF 0.9 has InstanceId for InstanceID.
func (e *element) child(name string) *element {
	if e == nil {
		return nil
	}
	for _, c := range e.children {
		if strings.EqualFold(c.name, name) {
			return c
		}
	}
	return nil
}

// value returns the text of a child.
func (e *element) value(name string) string {
	if c := e.child(name); c != nil {
		return cleanText(string(c.text))
	}
	return ""
}

func (e *element) descendants(name string) (found []*element) {
	for _, c := range e.children {
		if c.name == name {
			found = append(found, c)
		}
		found = append(found, c.descendants(name)...)
	}
	return found
}

// indexBy maps the values of an attribute to their elements.
func indexBy(elements []*element, attr string) map[string]*element {
	index := map[string]*element{}
	for _, e := range elements {
		index[e.attr(attr)] = e
	}
	return index
}

// cleanText removes surrounding space, and the partial character that truncation at maxText may have left.
func cleanText(s string) string { return strings.TrimSpace(strings.ToValidUTF8(s, "")) }

func isTrue(s string) bool { return s == "1" || strings.EqualFold(s, "true") }
