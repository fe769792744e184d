// Runs steps with the Go driver. See ../README.md for the protocol.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"sync"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

type step struct {
	Op, Db, Collection, Other, Field                    string
	Filter, Document, Sort, Projection, Delete, Command bson.D
	Documents, Pipeline                                 []bson.D
	Update                                              any
	ArrayFilters                                        []any
	Skip, Limit                                         int64
	Ordered, Upsert                                     bool
	Steps                                               []step
	StartAt                                             *bson.Timestamp
	ResumeAfter                                         any
}

func main() {
	client := must(mongo.Connect(options.Client().ApplyURI(os.Getenv("URI"))))
	defer client.Disconnect(context.Background())
	var sessions []context.Context
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var request struct{ Steps []step }
		check(bson.UnmarshalExtJSON(lines.Bytes(), false, &request))
		for len(sessions) < len(request.Steps) {
			session := must(client.StartSession(options.Session().SetCausalConsistency(true)))
			sessions = append(sessions, mongo.NewSessionContext(context.Background(), session))
		}
		results := make([]bson.M, len(request.Steps))
		var running sync.WaitGroup
		for i, s := range request.Steps {
			running.Go(func() { results[i] = outcome(sessions[i], client, s) })
		}
		running.Wait()
		fmt.Printf("%s\n", must(bson.MarshalExtJSON(bson.M{"results": results}, false, false)))
	}
}

func run(ctx context.Context, client *mongo.Client, s step) any {
	db := client.Database(s.Db)
	c := db.Collection(s.Collection)
	switch s.Op {
	case "insertOne":
		return must(c.InsertOne(ctx, s.Document)).InsertedID
	case "insertMany":
		how := options.InsertMany().SetOrdered(s.Ordered)
		return len(must(c.InsertMany(ctx, s.Documents, how)).InsertedIDs)
	case "find":
		how := options.Find().SetSort(s.Sort).SetProjection(s.Projection).SetBatchSize(2)
		return drain(ctx, must(c.Find(ctx, s.Filter, how.SetSkip(s.Skip).SetLimit(s.Limit))))
	case "closeCursor":
		cursor := must(c.Find(ctx, s.Filter, options.Find().SetBatchSize(2)))
		cursor.Next(ctx)
		first := decode(cursor)
		check(cursor.Close(ctx))
		return first
	case "aggregate":
		return drain(ctx, must(c.Aggregate(ctx, s.Pipeline, options.Aggregate().SetBatchSize(2))))
	case "count":
		return must(c.CountDocuments(ctx, s.Filter))
	case "estimatedCount":
		return must(c.EstimatedDocumentCount(ctx))
	case "distinct":
		var values bson.A
		check(c.Distinct(ctx, s.Field, s.Filter).Decode(&values))
		return values
	case "updateOne":
		how := options.UpdateOne().SetUpsert(s.Upsert).SetArrayFilters(s.ArrayFilters)
		return updated(must(c.UpdateOne(ctx, s.Filter, s.Update, how)))
	case "updateMany":
		return updated(must(c.UpdateMany(ctx, s.Filter, s.Update)))
	case "replaceOne":
		return updated(must(c.ReplaceOne(ctx, s.Filter, s.Document)))
	case "deleteOne":
		return must(c.DeleteOne(ctx, s.Filter)).DeletedCount
	case "deleteMany":
		return must(c.DeleteMany(ctx, s.Filter)).DeletedCount
	case "findOneAndUpdate":
		how := options.FindOneAndUpdate().SetReturnDocument(options.After)
		how.SetSort(s.Sort).SetUpsert(s.Upsert)
		return decode(c.FindOneAndUpdate(ctx, s.Filter, s.Update, how))
	case "findOneAndDelete":
		return decode(c.FindOneAndDelete(ctx, s.Filter))
	case "bulkWrite":
		result := must(c.BulkWrite(ctx, []mongo.WriteModel{
			mongo.NewInsertOneModel().SetDocument(s.Document),
			mongo.NewUpdateOneModel().SetFilter(s.Filter).SetUpdate(s.Update),
			mongo.NewDeleteOneModel().SetFilter(s.Delete),
		}))
		return bson.A{result.InsertedCount, result.ModifiedCount, result.DeletedCount}
	case "clientBulkWrite":
		insert := mongo.NewClientInsertOneModel().SetDocument(s.Document)
		update := mongo.NewClientUpdateOneModel().SetFilter(s.Filter).SetUpdate(s.Update)
		remove := mongo.NewClientDeleteOneModel().SetFilter(s.Delete)
		result := must(client.BulkWrite(ctx, []mongo.ClientBulkWrite{
			{Database: s.Db, Collection: s.Other, Model: insert},
			{Database: s.Db, Collection: s.Collection, Model: update},
			{Database: s.Db, Collection: s.Collection, Model: remove},
		}, options.ClientBulkWrite().SetVerboseResults(true)))
		return bson.A{result.InsertedCount, result.ModifiedCount, result.DeletedCount}
	case "create":
		check(db.CreateCollection(ctx, s.Collection))
	case "drop":
		check(c.Drop(ctx))
	case "dropDatabase":
		check(db.Drop(ctx))
	case "listCollections":
		return must(db.ListCollectionNames(ctx, s.Filter))
	case "listDatabases":
		return must(client.ListDatabaseNames(ctx, s.Filter))
	case "command":
		return decode(db.RunCommand(ctx, s.Command))
	case "transaction":
		callback := func(ctx context.Context) (any, error) { return runAll(ctx, client, s.Steps) }
		return must(mongo.SessionFromContext(ctx).WithTransaction(ctx, callback))
	case "abort":
		check(mongo.SessionFromContext(ctx).AbortTransaction(ctx))
	case "watch":
		how := options.ChangeStream().SetStartAtOperationTime(s.StartAt).SetBatchSize(2)
		stream := must(c.Watch(ctx, bson.A{}, how.SetResumeAfter(s.ResumeAfter)))
		defer stream.Close(ctx)
		var events bson.A
		for len(events) < int(s.Limit) && stream.Next(ctx) {
			events = append(events, decode(stream))
		}
		return must(events, stream.Err())
	default:
		panic("unknown step " + s.Op)
	}
	return nil
}

// runAll runs steps in order and returns the error that check raises, so the driver can retry.
func runAll(ctx context.Context, client *mongo.Client, steps []step) (values bson.A, err error) {
	defer func() {
		if raised := recover(); raised != nil {
			err = raised.(error)
		}
	}()
	for _, s := range steps {
		values = append(values, run(ctx, client, s))
	}
	return
}

func drain(ctx context.Context, cursor *mongo.Cursor) any {
	documents := []bson.D{}
	check(cursor.All(ctx, &documents))
	return documents
}

func decode(result interface{ Decode(any) error }) (document bson.D) {
	if err := result.Decode(&document); err != mongo.ErrNoDocuments {
		check(err)
	}
	return
}

func updated(result *mongo.UpdateResult) any {
	return bson.A{result.MatchedCount, result.ModifiedCount, result.UpsertedID}
}

// outcome runs a step and catches the errors that check raises.
func outcome(ctx context.Context, client *mongo.Client, s step) (result bson.M) {
	defer func() {
		if err := recover(); err != nil {
			result = bson.M{"code": code(err), "message": fmt.Sprint(err)}
		}
	}()
	return bson.M{"value": run(ctx, client, s)}
}

func code(err any) any {
	switch err := err.(type) {
	case mongo.ClientBulkWriteException:
		return err.WriteErrors[0].Code
	case mongo.ServerError:
		return err.ErrorCodes()[0]
	}
	return nil
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
