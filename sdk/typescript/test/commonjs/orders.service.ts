// An existing service, which knows nothing of the inbox. The guide's NestJS sample imports it.

import { Injectable } from "@nestjs/common";
import { InjectRepository } from "@nestjs/typeorm";
import { Column, Entity, PrimaryGeneratedColumn, Repository } from "typeorm";

export interface OrderPlaced {
  id: string;
}

@Entity("orders")
export class Order {
  @PrimaryGeneratedColumn()
  id!: number;

  @Column()
  event!: string;
}

@Injectable()
export class OrdersService {
  constructor(@InjectRepository(Order) readonly repository: Repository<Order>) {}

  create(event: OrderPlaced): Promise<Order> {
    return this.repository.save({ event: event.id });
  }
}
