// Package boltfile verifies the structure of a bbolt file before bbolt uses it.
//
// bbolt trusts its file. It reads pages through a memory map, partly in goroutines of its own, so a damaged page causes
// a panic, a SIGBUS or an endless recursion that no caller can intercept. This package reads the same pages with
// ordinary reads, and checks every offset. It supports version 2 of the format, and ignores the freelist, which
// Matriarch does not store. Data pages have no checksums, so the caller must validate the keys and values.
package boltfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
)

// These constants describe bbolt's file format.
const (
	magic   = 0xED0CDAED
	version = 2

	pageHeaderSize   = 16 // ID (8 bytes), type (2), element count (2), number of overflow pages (4)
	elementSize      = 16
	bucketHeaderSize = 16 // root page (8 bytes), sequence (8); an inline bucket has root 0, and its page follows
	metaSize         = 64
	minPageSize      = 512

	branchPage  = 1
	leafPage    = 2
	metaPage    = 4
	bucketEntry = 1

	maxDepth = 32 // far more than any real tree has
)

var order = binary.NativeEndian

// Visitor receives one entry of a top-level bucket. An error ends the walk.
type Visitor func(bucket string, key, value []byte) error

// Walk verifies every page that is in use, and calls visit for each entry, in key order. It returns the names of the
// buckets, or the first defect. Nested buckets count as a defect. No process may write to the file meanwhile.
func Walk(file io.ReaderAt, size int64, visit Visitor) (buckets []string, err error) {
	// bbolt would silently use the other meta page if one is damaged, which may undo the last commit.
	first, err := readMeta(file, 0, 0)
	if err != nil {
		return nil, err
	}
	m, err := readMeta(file, 1, first.pageSize)
	if err != nil {
		return nil, err
	}
	if first.txID > m.txID {
		m = first
	}
	if m.pages > uint64(size)/m.pageSize {
		return nil, fmt.Errorf("it is truncated to %d bytes, but should have %d pages of %d bytes",
			size, m.pages, m.pageSize)
	}
	w := walker{file: file, meta: m, visited: map[uint64]bool{}}
	err = w.walkPage(m.root, keyRange{}, 0, func(flags uint32, name, value []byte) error {
		if flags != bucketEntry {
			return errors.New("the list of buckets has an entry that is not a bucket")
		}
		buckets = append(buckets, string(name))
		return w.walkBucket(string(name), value, visit)
	})
	return buckets, err
}

// meta is the content of a meta page. The field pages is the number of allocated pages.
type meta struct{ pageSize, root, pages, txID uint64 }

func readMeta(file io.ReaderAt, id, offset uint64) (meta, error) {
	page := make([]byte, pageHeaderSize+metaSize)
	if _, err := file.ReadAt(page, int64(offset)); err != nil {
		return meta{}, fmt.Errorf("could not read meta page %d: %w", id, err)
	}
	b, sum := page[pageHeaderSize:], fnv.New64a()
	_, _ = sum.Write(b[:metaSize-8])
	m := meta{uint64(order.Uint32(b[8:])), order.Uint64(b[16:]), order.Uint64(b[40:]), order.Uint64(b[48:])}
	if order.Uint64(page) != id || order.Uint16(page[8:]) != metaPage || order.Uint32(b) != magic ||
		order.Uint32(b[4:]) != version || order.Uint64(b[metaSize-8:]) != sum.Sum64() || m.pageSize < minPageSize {
		return meta{}, fmt.Errorf("meta page %d is invalid", id)
	}
	return m, nil
}

type walker struct {
	file    io.ReaderAt
	meta    meta
	visited map[uint64]bool
}

// keyRange has the bounds that a page's ancestors set for its keys. The upper bound is exclusive, and nil if there is
// none.
type keyRange struct{ from, to []byte }

type leafVisitor func(flags uint32, key, value []byte) error

func (w *walker) walkBucket(name string, header []byte, visit Visitor) error {
	visitLeaf := func(flags uint32, key, value []byte) error {
		if flags != 0 {
			return fmt.Errorf("bucket %q has an entry of type %d", name, flags)
		}
		return visit(name, key, value)
	}
	if len(header) < bucketHeaderSize {
		return fmt.Errorf("the header of bucket %q is too short", name)
	}
	if root := order.Uint64(header); root != 0 {
		return w.walkPage(root, keyRange{}, 0, visitLeaf)
	}
	page := header[bucketHeaderSize:]
	elements, ok := parseElements(page, keyRange{})
	if !ok || order.Uint16(page[8:]) != leafPage {
		return fmt.Errorf("the inline page of bucket %q is invalid", name)
	}
	return visitElements(elements, visitLeaf)
}

func (w *walker) walkPage(id uint64, keys keyRange, depth int, visit leafVisitor) error {
	page, err := w.readPage(id)
	if err != nil {
		return err
	}
	elements, ok := parseElements(page, keys)
	isLeaf := order.Uint16(page[8:]) == leafPage
	switch {
	case !ok || depth > maxDepth || len(elements) == 0 && (!isLeaf || depth > 0):
		return fmt.Errorf("page %d has invalid contents", id)
	case isLeaf:
		return visitElements(elements, visit)
	}
	for i, e := range elements {
		childKeys := keyRange{e.key, keys.to}
		if i+1 < len(elements) {
			childKeys.to = elements[i+1].key
		}
		if err := w.walkPage(e.child, childKeys, depth+1, visit); err != nil {
			return err
		}
	}
	return nil
}

// readPage returns a page together with its overflow pages. It refuses to read any page twice.
func (w *walker) readPage(id uint64) ([]byte, error) {
	if id < 2 || id >= w.meta.pages {
		return nil, fmt.Errorf("it refers to page %d, which does not exist", id)
	}
	header, offset := make([]byte, pageHeaderSize), int64(id*w.meta.pageSize)
	if _, err := w.file.ReadAt(header, offset); err != nil {
		return nil, fmt.Errorf("could not read page %d: %w", id, err)
	}
	count := uint64(order.Uint32(header[12:])) + 1
	if order.Uint64(header) != id || id+count > w.meta.pages {
		return nil, fmt.Errorf("page %d has an invalid header", id)
	}
	for i := id; i < id+count; i++ {
		if w.visited[i] {
			return nil, fmt.Errorf("page %d is used twice", i)
		}
		w.visited[i] = true
	}
	page := make([]byte, count*w.meta.pageSize)
	if _, err := w.file.ReadAt(page, offset); err != nil {
		return nil, fmt.Errorf("could not read page %d: %w", id, err)
	}
	return page, nil
}

// element is an entry of a leaf page, which has flags and a value, or of a branch page, which has a child.
type element struct {
	key, value []byte
	flags      uint32
	child      uint64
}

// parseElements returns the elements of a branch or leaf page. It reports false unless all of them lie within the page,
// and their keys ascend within the given range.
func parseElements(page []byte, keys keyRange) (elements []element, ok bool) {
	if len(page) < pageHeaderSize {
		return nil, false
	}
	kind, count := order.Uint16(page[8:]), int(order.Uint16(page[10:]))
	if kind != branchPage && kind != leafPage || pageHeaderSize+count*elementSize > len(page) {
		return nil, false
	}
	for i := range count {
		b := page[pageHeaderSize+i*elementSize:] // An element's offset is relative to the element itself.
		field := func(n int) uint64 { return uint64(order.Uint32(b[4*n:])) }
		e, start, keySize, valueSize := element{child: order.Uint64(b[8:])}, field(0), field(1), uint64(0)
		if kind == leafPage {
			e, start, keySize, valueSize = element{flags: order.Uint32(b)}, field(1), field(2), field(3)
		}
		if keySize == 0 || start+keySize+valueSize > uint64(len(b)) {
			return nil, false
		}
		e.key, e.value = b[start:][:keySize], b[start+keySize:][:valueSize]
		if bytes.Compare(e.key, keys.from) < 0 || keys.to != nil && bytes.Compare(e.key, keys.to) >= 0 ||
			i > 0 && bytes.Compare(e.key, elements[i-1].key) <= 0 {
			return nil, false
		}
		elements = append(elements, e)
	}
	return elements, true
}

func visitElements(elements []element, visit leafVisitor) error {
	for _, e := range elements {
		if err := visit(e.flags, e.key, e.value); err != nil {
			return err
		}
	}
	return nil
}
