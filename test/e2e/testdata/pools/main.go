// This client of TestPoolsThroughGateway uses pgxpool, or database/sql with lib/pq. Its arguments are a URI and the
// kind of pool: pgx, pq or reader. The type poolClient describes its output. A reader prints a row that exists.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/lib/pq"
)

const (
	insert = "INSERT INTO commits DEFAULT VALUES RETURNING id::text"
	read   = "SELECT id::text FROM commits LIMIT 1"
	pause  = 100 * time.Millisecond
)

// transaction commits one row. It reports whether the transaction had begun, also after an error.
type transaction func(ctx context.Context) (id string, hasBegun bool, err error)

func main() {
	uri, kind := os.Args[1], os.Args[2]
	var commit transaction
	switch kind {
	case "pq":
		commit = openPQ(uri)
	case "pgx":
		commit = openPgx(uri, insert)
	case "reader":
		commit = openPgx(uri, read)
	}
	go work(0, commit)
	work(1, commit)
}

func work(worker int, commit transaction) {
	for {
		ctx, cancel := newContext()
		id, hasBegun, err := commit(ctx)
		cancel()
		switch {
		case err == nil:
			fmt.Println(worker, "committed", id)
		case hasBegun:
			fmt.Printf("%d aborted %q\n", worker, err)
		default:
			fmt.Printf("%d failed %q\n", worker, err)
		}
		time.Sleep(pause)
	}
}

// newContext returns the context of one transaction, with the current timeout.
func newContext() (context.Context, context.CancelFunc) {
	seconds, err := os.ReadFile("timeout")
	if err != nil {
		log.Fatal(err)
	}
	timeout, err := time.ParseDuration(string(seconds) + "s")
	if err != nil {
		log.Fatal(err)
	}
	if timeout == 0 {
		return context.Background(), func() {}
	}
	return context.WithTimeout(context.Background(), timeout)
}

func openPgx(uri, statement string) transaction {
	pool, err := pgxpool.New(context.Background(), uri)
	if err != nil {
		log.Fatal(err)
	}
	return func(ctx context.Context) (id string, hasBegun bool, err error) {
		err = pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			hasBegun = true
			defer time.Sleep(pause)
			return tx.QueryRow(ctx, statement).Scan(&id)
		})
		return id, hasBegun, err
	}
}

func openPQ(uri string) transaction {
	pool, err := sql.Open("postgres", uri)
	if err != nil {
		log.Fatal(err)
	}
	return func(ctx context.Context) (id string, hasBegun bool, err error) {
		tx, err := pool.BeginTx(ctx, nil)
		if err != nil {
			return "", false, err
		}
		defer tx.Rollback()
		if err := tx.QueryRowContext(ctx, insert).Scan(&id); err != nil {
			return "", true, err
		}
		time.Sleep(pause)
		return id, true, tx.Commit()
	}
}
