# Uses Rails' Active Record on DATABASE_URL. Usage: active_record.rb migrate|query
require "active_record"

class Part < ActiveRecord::Base; end
class Order < ActiveRecord::Base; end

class Customer < ActiveRecord::Base
  has_many :orders
end

class CreatePlans < ActiveRecord::Migration[6.1]
  def change
    create_table(:plans) do |table|
      table.string :code, null: false, index: { unique: true }
      table.references :parent, foreign_key: { to_table: :plans }
      table.timestamps
    end
    add_column :plans, :settings, :jsonb, default: {}
    rename_column :plans, :code, :label
  end
end

def migrate(connection)
  connection.create_schema("mig")
  connection.schema_search_path = "mig"
  ActiveRecord::Migrator.new(:up, [CreatePlans.new("CreatePlans", 1)], connection.schema_migration).migrate
end

# Prints the results. The last line is a sensitive value.
def query(connection)
  ActiveRecord::SchemaDumper.dump(connection)
  p Part.create!(id: 1, size: 5), Part.upsert_all([{ id: 1, size: 6 }, { id: 2, size: nil }]).rows
  Part.transaction do
    Part.lock.find(1).update!(size: 9)
    Part.transaction(requires_new: true) { Part.create!(id: 2) }
  rescue ActiveRecord::RecordNotUnique => error
    puts error.message.lines.first
  end
  Part.find_each(batch_size: 1) { |part| p part }
  p Part.find(2).destroy.destroyed?, Part.count
  p Customer.eager_load(:orders).order(:id).limit(3).map { |customer| customer.orders.map(&:id).sort }
  connection.reset!
  Customer.find(1).update!(loyalty_tier: "tier #{Process.pid}")
  puts Customer.find(1).ssn
end

ActiveRecord::Base.establish_connection(ENV.fetch("DATABASE_URL"))
send(ARGV.fetch(0), ActiveRecord::Base.connection)
