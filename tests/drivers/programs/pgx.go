// Prints what pgx returns. The last line is a sensitive value. Usage: pgx URL
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgconn"
	"github.com/jackc/pgx/v4"
)

var ctx = context.Background()

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func show(conn *pgx.Conn, sql string, args ...any) {
	rows := must(conn.Query(ctx, sql, args...))
	for rows.Next() {
		fmt.Println(string(must(json.Marshal(must(rows.Values())))))
	}
	check(rows.Err())
}

func expectError(code string, err error) {
	var failure *pgconn.PgError
	if !errors.As(err, &failure) || failure.Code != code {
		panic(fmt.Sprint("expected ", code, ", got ", err))
	}
	fmt.Println(failure.Message, failure.ConstraintName)
}

func insertBatch(conn *pgx.Conn, ids ...int) error {
	batch := &pgx.Batch{}
	for _, id := range ids {
		batch.Queue("INSERT INTO parts VALUES ($1, $2)", id, 7)
	}
	return conn.SendBatch(ctx, batch).Close()
}

// Repeats the cancel request, because the first may arrive before the statement.
func cancel(conn *pgx.Conn) error {
	done := make(chan error, 1)
	go func() {
		_, err := conn.Exec(ctx, "SELECT pg_sleep(60)")
		done <- err
	}()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(200 * time.Millisecond):
			check(conn.PgConn().CancelRequest(ctx))
		}
	}
}

func main() {
	conn := must(pgx.Connect(ctx, os.Args[1]))
	defer conn.Close(ctx)
	check(conn.Ping(ctx))
	for id := 0; id < 3; id++ {
		show(conn, "SELECT * FROM tools.child WHERE id = $1", id)
	}
	show(conn, "SELECT $1::int8 a, $2::text b, $3::bytea c, $4::timestamptz d, $5::int4[] e, $6::jsonb f, $7::float8 g, $8::bool h",
		-1<<40, `it's \ é`, []byte{0, 255}, time.Unix(1e9, 0), []int32{1, 2}, `{"a": 1}`, 1.5, nil)

	fmt.Println(must(conn.CopyFrom(ctx, pgx.Identifier{"parts"}, []string{"id", "size"}, pgx.CopyFromRows([][]any{{1, 5}, {2, nil}}))))
	check(insertBatch(conn, 3, 4))
	expectError("23505", insertBatch(conn, 5, 1, 6))
	transaction := must(conn.Begin(ctx))
	fmt.Println(must(transaction.Exec(ctx, "UPDATE parts SET size = $1 WHERE id = $2", 9, 1)))
	savepoint := must(transaction.Begin(ctx))
	fmt.Println(must(savepoint.Exec(ctx, "DELETE FROM parts WHERE id = $1", 2)))
	check(savepoint.Rollback(ctx))
	check(transaction.Commit(ctx))
	must(conn.PgConn().CopyTo(ctx, os.Stdout, "COPY (SELECT * FROM parts ORDER BY id) TO STDOUT"))

	var ssn string
	check(conn.QueryRow(ctx, "SELECT ssn FROM customers WHERE id = $1", 1).Scan(&ssn))
	expectError("57014", cancel(conn))
	fmt.Println(ssn)
}
